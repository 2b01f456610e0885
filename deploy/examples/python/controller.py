"""Keeps the clusters of a fleet equal to an inventory file. Run it as a user with the automation role.

Usage: controller.py INVENTORY USER_DIR TOKEN_DIR

It writes NAME.token for each new cluster to TOKEN_DIR, which must have no other tokens. It reports when a cluster is
protected, takes and holds a backup while a cluster is marked as upgrading, and revokes the clusters that are no longer
listed. See docs/grpc.md.
"""
import base64
import contextlib
import hashlib
import itertools
import json
import os
import pathlib
import re
import sys
import time
from collections.abc import Iterator
from typing import Any

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

FILES = {"Acts": "acts", "Enrolment": "enrolment", "Fleet": "fleet", "Policies": "policy", "Tasks": "tasks", "Updates": "updates"}
SCHEMA = {service: grpc.protos_and_services(f"strongroom/v1/{name}.proto") for service, name in FILES.items()}
# After any other error, the controller moves to the next coordinator. All of its writes are safe to repeat.
REFUSALS = {"ALREADY_EXISTS", "FAILED_PRECONDITION", "INVALID_ARGUMENT", "NOT_FOUND", "PERMISSION_DENIED", "RESOURCE_EXHAUSTED"}
OPEN_RUN_STATES = SCHEMA["Tasks"][0].TASK_RUN_STATE_PENDING, SCHEMA["Tasks"][0].TASK_RUN_STATE_RUNNING
TOKEN_SECONDS, HOLD_SECONDS, RETRY_SECONDS = 24 * 3600, 14 * 24 * 3600, 60
FINDING_SECONDS = 5  # An agent reports a loss just after the backup that shows it.
inventory_path, user_dir, token_dir = map(pathlib.Path, sys.argv[1:])
reported: dict[tuple[str, str], str] = {}
token_expiries: dict[str, float] = {}
tasks: dict[str, int] = {}  # The open task of each cluster that is about to be upgraded.
results: dict[str, tuple[Any, float]] = {}  # The run of its last task, and when that ended.


def report(subject: str, text: str, topic: str = "") -> None:
    """Prints a line, unless it is the last one that was printed on this topic."""
    if reported.get((subject, topic)) != text:
        reported[subject, topic] = text
        print(f"{subject}: {text}", flush=True)


def replace(path: pathlib.Path, content: bytes) -> None:
    staged = path.with_name(f".{path.name}.new")
    with open(os.open(staged, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb", buffering=0) as file:
        file.write(content)
        os.fsync(file.fileno())
    staged.replace(path)


@contextlib.contextmanager
def reporting_refusals(subject: str) -> Iterator[None]:
    """Keeps a refusal for one cluster from holding up the others."""
    try:
        yield
    except grpc.RpcError as error:
        if error.code().name not in REFUSALS:
            raise
        report(subject, f"refused: {error.details()}", "refusal")


def call(name: str, message: str = "", **fields: Any) -> Any:
    service, method = name.split(".")
    messages, services = SCHEMA[service]
    request = getattr(messages, f"{message or method}Request")(**fields)
    return getattr(getattr(services, f"{service}Stub")(channel), method)(request, timeout=30)


def rows(name: str, field: str) -> Iterator[Any]:
    token, selector = None, [{"key": key, "values": [value]} for key, value in inventory["selector"].items()]
    while token != "":
        page = call(name, selector=selector, page_size=1000, page_token=token)
        yield from getattr(page, field)
        token = page.next_page_token


def refresh_credentials() -> bool:
    """Follows a CA rotation, and renews the certificate. Returns whether a file has changed."""
    authority = call("Enrolment.GetAuthority", page_size=1)
    if not authority.root:
        return False  # The fleet uses an external CA.
    known = x509.load_pem_x509_certificates((user_dir / "ca.pem").read_bytes())
    roots = [x509.load_der_x509_certificate(authority.root)]
    if roots[0] not in known:
        # Trust a new root only if a known one has signed its key. The word of a coordinator is not enough.
        link = x509.load_der_x509_certificate(authority.former[-1].link)
        link.verify_directly_issued_by(known[0])
        if link.public_key() != roots[0].public_key():
            sys.exit("the coordinators present a root certificate that the known one has not signed")
    overlapping = [former.certificate for former in authority.former if not former.ended]
    roots += [root for root in known if root != roots[0] and root.public_bytes(serialization.Encoding.DER) in overlapping]
    if roots != known:
        replace(user_dir / "ca.pem", b"".join(root.public_bytes(serialization.Encoding.PEM) for root in roots))

    own = x509.load_pem_x509_certificates((user_dir / "operator.pem").read_bytes())[0]
    # Certificates are backdated by a day, and a CA's name ends with its number.
    issued, ends = own.not_valid_before_utc.timestamp() + 24 * 3600, own.not_valid_after_utc.timestamp()
    number = int(own.issuer.rfc4514_string().partition(" number ")[2] or 0)
    if time.time() < (issued + ends) / 2 and number >= authority.number:
        return roots != known
    key: Any = serialization.load_pem_private_key((user_dir / "operator.key").read_bytes(), None)
    request = x509.CertificateSigningRequestBuilder(x509.Name([])).sign(key, hashes.SHA256())
    renewed = call("Enrolment.RenewCertificate", request=request.public_bytes(serialization.Encoding.DER))
    replace(user_dir / "operator.pem", renewed.certificate_pem.encode())
    print(f"renewed the certificate with CA number {authority.number}", flush=True)
    return True


def token_hash(secret: bytes) -> bytes:
    return hashlib.sha256(b"strongroom enrolment token v1\0" + bytes.fromhex(inventory["fleet_id"]) + secret).digest()


def saved_secret(path: pathlib.Path) -> bytes | None:
    found = path.is_file() and re.match(rb"strongroom-enroll-([\w-]{152})", path.read_bytes())
    return base64.urlsafe_b64decode(found[1])[82:] if found else None


def enroll(name: str, labels: dict[str, str]) -> None:
    """Keeps a valid token for the cluster's agent in a file."""
    if time.time() < token_expiries.get(name, 0):
        return
    if call("Fleet.GetStatus", brief=True).recovery_key_fingerprint.hex() != inventory["recovery_key_fingerprint"]:
        return report(name, "not enrolled, because the fleet's recovery key differs from the inventory's")
    # A saved token may have been handed out, so register it again. If it is refused or has expired, the next round replaces it.
    path = token_dir / f"{name}.token"
    secret = (name not in token_expiries and saved_secret(path)) or os.urandom(32)
    token_expiries[name] = 0
    created = call("Enrolment.CreateEnrolToken", token_hash=token_hash(secret), cluster=name, labels=labels, ttl_ms=TOKEN_SECONDS * 1000)
    token_expiries[name] = created.expires_ms / 1000
    root = x509.load_pem_x509_certificates((user_dir / "ca.pem").read_bytes())[0].fingerprint(hashes.SHA256())
    addresses = [address.encode() for address in inventory["coordinators"]]
    token = b"\1\1" + bytes.fromhex(inventory["fleet_id"]) + root + bytes.fromhex(inventory["recovery_key_fingerprint"]) + secret
    token += bytes([len(addresses)]) + b"".join(bytes([len(address)]) + address for address in addresses)
    token += hashlib.sha256(b"strongroom enrolment token text v1\0" + token).digest()[:4]
    replace(path, b"strongroom-enroll-" + base64.urlsafe_b64encode(token).rstrip(b"=") + b"\n")
    report(name, f"waiting for an agent to enroll with {path}")


def prepare_upgrade(name: str) -> None:
    """Starts a backup, or holds the one that has ended. An unusable backup is repeated after a while."""
    run, ended = results.get(name, (None, 0.0))
    if time.time() > ended + RETRY_SECONDS:
        tasks[name] = call("Tasks.CreateTask", kind="TASK_KIND_BACKUP", clusters=[name], ttl_ms=60_000).id
    elif run is not None and time.time() > ended + FINDING_SECONDS:
        # A run also succeeds if a source has lost all its data. The verdict says so.
        problems = [reason.message for reason in call("Fleet.ListClusterStatuses", cluster=name).clusters[0].verdict.reasons]
        if run.state != SCHEMA["Tasks"][0].TASK_RUN_STATE_SUCCEEDED:
            problems.insert(0, f"the backup did not succeed ({run.error or 'it expired or was canceled'})")
        if problems:
            report(name, f"do not upgrade yet: {problems[0]}")
        else:
            call("Acts.CreateReleasableHold", "HoldPoint", cluster_name=name, sequence=run.sequence, until_ms=int(time.time() + HOLD_SECONDS) * 1000)
        results[name] = None, ended


def reconcile_cluster(name: str, cluster: Any, held: list[int]) -> None:
    wanted = inventory["clusters"].get(name)
    is_upgrading = wanted is not None and wanted["upgrading"]
    if not is_upgrading:
        tasks.pop(name, None)
        results.pop(name, None)
        for sequence in held:
            call("Acts.ReleaseHold", cluster_name=name, sequence=sequence)
            report(name, f"released {name}@{sequence}")
    if wanted is None:
        if not cluster.revoked:
            call("Enrolment.Revoke", cluster=name)
            report(name, "retired; its backups stay")
    elif cluster is None:
        enroll(name, wanted["labels"])
    elif cluster.revoked:
        report(name, "this name was retired, and only an admin can enroll it again")
    else:
        if is_upgrading and held:
            report(name, f"ready to upgrade; holding {name}@{held[-1]}")
        elif is_upgrading and name not in tasks:
            prepare_upgrade(name)
        if dict(cluster.labels) != wanted["labels"]:
            call("Policies.LabelCluster", cluster_name=name, set=wanted["labels"], remove=cluster.labels.keys() - wanted["labels"].keys())


def reconcile() -> None:
    clusters = {cluster.name: cluster for cluster in rows("Fleet.ListClusters", "clusters")}
    holds = [hold for hold in rows("Acts.ListHolds", "holds") if hold.releasable and hold.by == user]
    for path in token_dir.glob("*.token"):
        if (path.stem in clusters or path.stem not in inventory["clusters"]) and (secret := saved_secret(path)):
            with reporting_refusals(path.stem):
                call("Enrolment.Revoke", token_hash=token_hash(secret)[:8])
            token_expiries.pop(path.stem, None)
            path.unlink()
    for name in sorted(clusters.keys() | inventory["clusters"].keys()):
        with reporting_refusals(name):
            reconcile_cluster(name, clusters.get(name), [hold.sequence for hold in holds if hold.cluster == name])


def handle(update: Any) -> None:
    name, run = update.cluster_name, update.task_run.run
    if update.HasField("verdict") and name in inventory["clusters"]:
        reasons = update.verdict.reasons
        report(name, "protected" if update.verdict.protected else f"not protected: {reasons[0].message}", "verdict")
    elif tasks.get(name) == update.task_run.task and run.state not in OPEN_RUN_STATES:
        del tasks[name]
        results[name] = run, time.time()


def read_inventory() -> dict[str, Any]:
    """Fails for a truncated file, which must not look like a fleet with fewer clusters."""
    read = json.loads(inventory_path.read_bytes())
    if not read["selector"]:
        raise ValueError("the selector needs a label, or the controller would retire the clusters of others")
    for cluster in read["clusters"].values():
        cluster["labels"] = read["selector"] | cluster.get("labels", {})
        if not isinstance(cluster.setdefault("upgrading", False), bool) or not all(isinstance(it, str) for it in cluster["labels"].values()):
            raise ValueError("upgrading must be true or false, and labels must be strings")
    return read


inventory, after, log_id, reconciled = read_inventory(), None, None, 0.0
names = x509.load_pem_x509_certificates((user_dir / "operator.pem").read_bytes())[0].extensions
user = names.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(x509.DNSName)[0].split(".")[0]
token_dir.mkdir(mode=0o700, exist_ok=True)
for address in itertools.cycle(inventory["coordinators"]):
    files = [(user_dir / name).read_bytes() for name in ("ca.pem", "operator.key", "operator.pem")]
    options = [("grpc.ssl_target_name_override", f"coordinator.{inventory['fleet_id']}.strongroom.internal")]
    with grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options) as channel:
        try:
            # The deadline ends each watch, so that a coordinator that hangs is replaced too.
            for response in call("Updates.Watch", after=after, verdicts=True):
                for update in response.updates:
                    handle(update)
                if log_id not in (None, response.read.log_id):
                    token_expiries.clear()  # A recovery of the fleet has ended the tokens.
                after, log_id = response.read, response.read.log_id
                if time.time() - reconciled < 2:
                    continue
                if refresh_credentials():
                    token_expiries.clear()  # The tokens may name the previous root.
                    break
                try:
                    inventory = read_inventory()
                except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
                    report(inventory_path.name, f"keeping the previous inventory: {error!r}")
                reconcile()
                reconciled = time.time()
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.OUT_OF_RANGE:
                after = None  # The results of the open tasks may have been missed.
                tasks.clear()
            elif error.code() != grpc.StatusCode.DEADLINE_EXCEEDED:
                print(address, error.details(), file=sys.stderr)
                time.sleep(1)
