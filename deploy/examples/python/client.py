"""Lists the ten clusters with the oldest backups, then prints each new backup.

Usage: client.py FLEET_ID USER_DIR HOST:PORT...
"""
import itertools
import pathlib
import sys
import threading
import time

import grpc

fleet, fleet_rpc = grpc.protos_and_services("strongroom/v1/fleet.proto")
updates, updates_rpc = grpc.protos_and_services("strongroom/v1/updates.proto")
fleet_id, directory, *addresses = sys.argv[1:]
options = [("grpc.ssl_target_name_override", f"coordinator.{fleet_id}.strongroom.internal")]
after = None  # the log position to resume the watch from
TIMEOUT = 10  # seconds; a healthy coordinator sends a watch response at least every 5 seconds


def responses(watch):
    """Yields the responses of a watch, and cancels it when the coordinator is silent for too long."""
    while True:
        watchdog = threading.Timer(TIMEOUT, watch.cancel)
        watchdog.start()
        try:
            response = next(watch, None)
        finally:
            watchdog.cancel()
        if response is None:
            return
        yield response


for address in itertools.cycle(addresses):
    files = [pathlib.Path(directory, name).read_bytes() for name in ("ca.pem", "operator.key", "operator.pem")]
    with grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options) as channel:
        try:
            if after is None:
                request = fleet.ListClusterStatusesRequest(order="CLUSTER_ORDER_OLDEST_PROVED", page_size=10)
                page = fleet_rpc.FleetStub(channel).ListClusterStatuses(request, timeout=TIMEOUT)
                for row in page.clusters:
                    print(f"{row.cluster.name} has {row.points} backups", flush=True)
                after = page.read
            for response in responses(updates_rpc.UpdatesStub(channel).Watch(updates.WatchRequest(after=after))):
                for update in response.updates:
                    if update.HasField("point"):
                        print(f"{update.cluster_name}@{update.point.sequence}", flush=True)
                after = response.read
        except grpc.RpcError as error:
            print(address, error.details(), file=sys.stderr)
            after = None if error.code() == grpc.StatusCode.OUT_OF_RANGE else after
            time.sleep(1)
