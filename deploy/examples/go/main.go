// Lists the ten clusters with the oldest backups, then prints each new backup.
//
// Usage: client FLEET_ID USER_DIR HOST:PORT...
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	pb "example.com/client/strongroom/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

const timeout = 10 * time.Second // a healthy coordinator sends a watch response at least every 5 seconds

var after *pb.ReadInfo // the log position to resume the watch from

func listAndWatch(fleetID, dir, address string) error {
	ca, errCA := os.ReadFile(dir + "/ca.pem")
	own, errOwn := tls.LoadX509KeyPair(dir+"/operator.pem", dir+"/operator.key")
	config := &tls.Config{ServerName: "coordinator." + fleetID + ".strongroom.internal", RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{own}}
	config.RootCAs.AppendCertsFromPEM(ca)
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	if err = errors.Join(errCA, errOwn, err); err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	// Cancels the current call when the coordinator is silent for too long.
	ctx, cancel := context.WithCancel(context.Background())
	watchdog := time.AfterFunc(timeout, cancel)
	defer cancel()
	defer watchdog.Stop()
	if after == nil {
		page, err := pb.NewFleetClient(conn).ListClusterStatuses(ctx, &pb.ListClusterStatusesRequest{Order: pb.ClusterOrder_CLUSTER_ORDER_OLDEST_PROVED, PageSize: 10})
		if err != nil {
			return err
		}
		for _, row := range page.Clusters {
			fmt.Printf("%s has %d backups\n", row.Cluster.Name, row.Points)
		}
		after = page.Read
	}
	watchdog.Reset(timeout)
	watch, err := pb.NewUpdatesClient(conn).Watch(ctx, &pb.WatchRequest{After: after})
	for err == nil {
		var answer *pb.WatchResponse
		watchdog.Reset(timeout)
		if answer, err = watch.Recv(); err == nil {
			for _, update := range answer.Updates {
				if point := update.GetPoint(); point != nil {
					fmt.Printf("%s@%d\n", point.ClusterName, point.Sequence)
				}
			}
			after = answer.Read
		}
	}
	return err
}

func main() {
	for turn, addresses := 0, os.Args[3:]; ; turn++ {
		err := listAndWatch(os.Args[1], os.Args[2], addresses[turn%len(addresses)])
		if log.Print(err); status.Code(err) == codes.OutOfRange {
			after = nil
		}
		time.Sleep(time.Second)
	}
}
