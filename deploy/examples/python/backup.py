"""Starts a backup of the selected clusters and waits for it. Exits with code 1 unless every backup is complete."""
import argparse
import itertools
import os
import pathlib
import sys
import time

import grpc

tasks, tasks_rpc = grpc.protos_and_services("strongroom/v1/tasks.proto")
RETRY_SECONDS = 60
RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


def label_term(text):
    key, value = text.split("=")
    return {"key": key, "values": [value]}


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("fleet_id")
parser.add_argument("operator_dir", type=pathlib.Path)
parser.add_argument("addresses", nargs="+", metavar="HOST:PORT")
target = parser.add_mutually_exclusive_group(required=True)
target.add_argument("--cluster", action="append", help="a cluster's name; repeatable")
target.add_argument("-l", "--label", action="append", type=label_term, metavar="KEY=VALUE", help="repeatable; all must match")
args = parser.parse_args()

files = [(args.operator_dir / name).read_bytes() for name in ("ca.pem", "operator.key", "operator.pem")]
options = [("grpc.ssl_target_name_override", f"coordinator.{args.fleet_id}.strongroom.internal")]
channels = [grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options) for address in args.addresses]
stubs = itertools.cycle(map(tasks_rpc.TasksStub, channels))
stub = next(stubs)


def call(method, request):
    """Calls a method of the Tasks service, and moves to the next coordinator if one is unavailable."""
    global stub
    deadline = time.monotonic() + RETRY_SECONDS
    while True:
        try:
            return getattr(stub, method)(request, timeout=10)
        except grpc.RpcError as error:
            if error.code() not in RETRYABLE or time.monotonic() > deadline:
                sys.exit(f"{method} failed: {error.details()}")
            stub = next(stubs)
            time.sleep(0.5)


write_id = {"session_id": os.urandom(16), "sequence": 1}  # A retry with the same ID creates no second task.
request = tasks.CreateTaskRequest(write_id=write_id, kind="TASK_KIND_BACKUP", clusters=args.cluster, selector=args.label)
task = call("CreateTask", request)
print(f"waiting for task {task.id}", file=sys.stderr)
while not task.ended:
    time.sleep(1)
    task = call("GetTask", tasks.GetTaskRequest(id=task.id))

failed = []
for run in task.runs:
    if run.state == tasks.TASK_RUN_STATE_SUCCEEDED:
        print(f"{run.cluster}@{run.sequence}")
    else:
        failed.append(f"{run.cluster} ({run.error or tasks.TaskRunState.Name(run.state)})")
if failed:
    sys.exit(f"the backup failed for {', '.join(failed)}")
