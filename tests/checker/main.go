// Linearizability checker. Reads a history of client calls, one JSON object per line, and uses
// porcupine to check it against a model with one register per cluster.
// Called by the harness (tests/src/suites/histories). Exit codes: 0 linearizable, 1 not linearizable,
// 2 timeout, 3 unreadable history.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const usage = "usage: checker HISTORY SECONDS [PICTURE]"

// call is a client's request and its result.
type call struct {
	Cluster string `json:"cluster"`
	Client  int    `json:"client"`
	// Nanoseconds since the history began.
	Begun int64 `json:"begun"`
	// Zero if the outcome is unknown: the call may take effect at any time, or never.
	Ended int64 `json:"ended"`
	// start, read, open, commit
	Kind string `json:"kind"`
	// done, stale-head, stale-epoch, unknown
	Answer string `json:"answer"`
	Epoch  uint64 `json:"epoch"`
	// The backup that was committed or read: its sequence number, manifest and unique mark.
	Sequence uint64 `json:"sequence"`
	Manifest string `json:"manifest"`
	Mark     uint64 `json:"mark"`
	// The manifest of the new backup's parent.
	Parent string `json:"parent"`
}

// head is the register: a cluster's latest backup and the epoch of its active agent.
type head struct {
	epoch    uint64
	sequence uint64
	manifest string
	mark     uint64
}

// step reports whether the call's result is valid in this state, and returns the next state.
func step(now head, c call) (bool, head) {
	switch c.Kind {
	case "start":
		return now == head{}, head{c.Epoch, c.Sequence, c.Manifest, c.Mark}
	case "read":
		return now == head{c.Epoch, c.Sequence, c.Manifest, c.Mark}, now
	case "open":
		next := now
		next.epoch++
		return c.Answer == "unknown" || c.Epoch == next.epoch, next
	case "commit":
		active := c.Epoch == now.epoch
		follows := c.Sequence == now.sequence+1 && c.Parent == now.manifest
		next := head{now.epoch, c.Sequence, c.Manifest, c.Mark}
		switch c.Answer {
		case "done":
			return active && follows, next
		case "stale-epoch":
			return c.Epoch < now.epoch, now
		case "stale-head":
			return active && !follows, now
		case "unknown":
			// Ordering the call last is equivalent to it never taking effect.
			if active && follows {
				return true, next
			}
			return true, now
		}
	}
	return false, now
}

func model() porcupine.Model {
	return porcupine.Model{
		Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
			var parts [][]porcupine.Operation
			at := map[string]int{}
			for _, operation := range history {
				cluster := operation.Input.(call).Cluster
				if _, known := at[cluster]; !known {
					at[cluster] = len(parts)
					parts = append(parts, nil)
				}
				parts[at[cluster]] = append(parts[at[cluster]], operation)
			}
			return parts
		},
		Init: func() interface{} { return head{} },
		Step: func(state, input, _ interface{}) (bool, interface{}) {
			return step(state.(head), input.(call))
		},
		DescribeOperation: func(input, _ interface{}) string {
			c := input.(call)
			return fmt.Sprintf("%s %d/%d after %.6s: %s", c.Kind, c.Epoch, c.Sequence, c.Parent, c.Answer)
		},
		DescribeState: func(state interface{}) string {
			now := state.(head)
			return fmt.Sprintf("epoch %d, backup %d, %.6s", now.epoch, now.sequence, now.manifest)
		},
	}
}

// without drops unanswered commits that cannot have taken effect, because another backup has their sequence
// number and numbers are never reused. Each would double the search space without affecting the result.
func without(history []call) []call {
	type place struct {
		cluster  string
		sequence uint64
	}
	known := map[place]uint64{}
	for _, c := range history {
		if c.Kind == "start" || c.Kind == "read" || c.Kind == "commit" && c.Answer == "done" {
			known[place{c.Cluster, c.Sequence}] = c.Mark
		}
	}
	var left []call
	for _, c := range history {
		mark, isKnown := known[place{c.Cluster, c.Sequence}]
		if c.Kind != "commit" || c.Answer != "unknown" || !isKnown || mark == c.Mark {
			left = append(left, c)
		}
	}
	return left
}

func read(path string) ([]porcupine.Operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var calls []call
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		decoder := json.NewDecoder(strings.NewReader(lines.Text()))
		decoder.DisallowUnknownFields()
		var c call
		if err := decoder.Decode(&c); err != nil {
			return nil, fmt.Errorf("line %d: %w", len(calls)+1, err)
		}
		calls = append(calls, c)
	}
	var history []porcupine.Operation
	for _, c := range without(calls) {
		ended := c.Ended
		if ended == 0 {
			ended = math.MaxInt64
		}
		history = append(history, porcupine.Operation{
			ClientId: c.Client, Input: c, Call: c.Begun, Output: c, Return: ended,
		})
	}
	return history, lines.Err()
}

func main() {
	if len(os.Args) < 3 {
		fail(usage)
	}
	limit, err := time.ParseDuration(os.Args[2] + "s")
	if err != nil {
		fail(usage)
	}
	history, err := read(os.Args[1])
	if err != nil {
		fail(err)
	}
	if len(history) == 0 {
		fail("the history is empty")
	}
	found, explained := porcupine.CheckOperationsVerbose(model(), history, limit)
	if found != porcupine.Ok && len(os.Args) > 3 {
		if err := porcupine.VisualizePath(model(), explained, os.Args[3]); err != nil {
			fail(err)
		}
	}
	fmt.Println(found)
	switch found {
	case porcupine.Ok:
		os.Exit(0)
	case porcupine.Illegal:
		os.Exit(1)
	default:
		os.Exit(2)
	}
}

func fail(why interface{}) {
	fmt.Fprintln(os.Stderr, "checker:", why)
	os.Exit(3)
}
