"""The ten clusters that are most behind, then each new point: client.py FLEET_ID OPERATOR_DIR HOST:PORT..."""
import itertools, pathlib, sys, time
import grpc

fleet, fleet_rpc = grpc.protos_and_services("strongroom/v1/fleet.proto")
updates, updates_rpc = grpc.protos_and_services("strongroom/v1/updates.proto")
fleet_id, directory, *addresses = sys.argv[1:]
options = [("grpc.ssl_target_name_override", f"coordinator.{fleet_id}.strongroom.internal"), ("grpc.keepalive_time_ms", 10_000)]
after = None  # the place in the log up to which all is known
for address in itertools.cycle(addresses):
    files = [pathlib.Path(directory, name).read_bytes() for name in ("ca.pem", "operator.key", "operator.pem")]
    with grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options) as channel:
        try:
            if after is None:
                request = fleet.ListClusterStatusesRequest(order="CLUSTER_ORDER_OLDEST_PROVED", page_size=10)
                page = fleet_rpc.FleetStub(channel).ListClusterStatuses(request)
                for row in page.clusters:
                    print(f"{row.cluster.name} has {row.points} points", flush=True)
                after = page.read
            for answer in updates_rpc.UpdatesStub(channel).Watch(updates.WatchRequest(after=after)):
                for update in answer.updates:
                    if update.HasField("point"):
                        print(f"{update.cluster_name}@{update.point.sequence}", flush=True)
                after = answer.read
        except grpc.RpcError as error:
            print(address, error.details(), file=sys.stderr)
            after = None if error.code() == grpc.StatusCode.OUT_OF_RANGE else after
            time.sleep(1)
