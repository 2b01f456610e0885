"""The ten clusters that are most behind, then each new point: client.py FLEET_ID OPERATOR_DIR HOST:PORT..."""
import itertools, pathlib, sys, threading, time
import grpc

fleet, fleet_rpc = grpc.protos_and_services("strongroom/v1/fleet.proto")
updates, updates_rpc = grpc.protos_and_services("strongroom/v1/updates.proto")
fleet_id, directory, *addresses = sys.argv[1:]
options = [("grpc.ssl_target_name_override", f"coordinator.{fleet_id}.strongroom.internal")]
after = None  # the place in the log up to which all is known
TIMEOUT = 10  # seconds; a healthy coordinator answers a watch at least every 5


def answers(watch):
    """Yields the answers of a watch, and cancels it when the coordinator is silent for too long."""
    while True:
        watchdog = threading.Timer(TIMEOUT, watch.cancel)
        watchdog.start()
        try:
            answer = next(watch, None)
        finally:
            watchdog.cancel()
        if answer is None:
            return
        yield answer


for address in itertools.cycle(addresses):
    files = [pathlib.Path(directory, name).read_bytes() for name in ("ca.pem", "operator.key", "operator.pem")]
    with grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options) as channel:
        try:
            if after is None:
                request = fleet.ListClusterStatusesRequest(order="CLUSTER_ORDER_OLDEST_PROVED", page_size=10)
                page = fleet_rpc.FleetStub(channel).ListClusterStatuses(request, timeout=TIMEOUT)
                for row in page.clusters:
                    print(f"{row.cluster.name} has {row.points} points", flush=True)
                after = page.read
            for answer in answers(updates_rpc.UpdatesStub(channel).Watch(updates.WatchRequest(after=after))):
                for update in answer.updates:
                    if update.HasField("point"):
                        print(f"{update.cluster_name}@{update.point.sequence}", flush=True)
                after = answer.read
        except grpc.RpcError as error:
            print(address, error.details(), file=sys.stderr)
            after = None if error.code() == grpc.StatusCode.OUT_OF_RANGE else after
            time.sleep(1)
