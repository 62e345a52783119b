"""SeaweedFS as an S3 server with the bucket `bucket`, the key `key` and the secret `secret`. Prints its port.

usage: seaweed.py BIN FOLDER [PORT]     FOLDER may hold the data of an earlier server

BIN is what `install` prints. Run it with the Python that `../stores` prints. The log is FOLDER/log.
"""

import json
import urllib.error
import urllib.request

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from launch import announce, arguments, become, reserve

IDENTITY = {
    "name": "tests",
    "credentials": [{"accessKey": "key", "secretKey": "secret"}],
    "actions": ["Admin", "Read", "Write", "List", "Tagging"],
}

# One volume at a time, not seven: the first PUT waits for them.
MASTER = "[master.volume_growth]\ncopy_1 = 1\n"

OPTIONS = {
    "ip": "127.0.0.1",
    "ip.bind": "127.0.0.1",
    # Relative, as the path of a socket may have only about a hundred bytes.
    "filer.localSocket": "filer.sock",
    "s3.localSocket": "s3.sock",
    # Without peers, there is no election to wait for.
    "master.peers": "none",
    "master.telemetry": "false",
    "master.volumeSizeLimitMB": "4096",
    "volume.max": "100",
    "volume.minFreeSpace": "64MiB",
    "volume.preStopSeconds": "0",
    "s3": "true",
    "s3.config": "s3.json",
    "s3.ip.bind": "127.0.0.1",
    "s3.port.iceberg": "0",
}
INNER_PORTS = (
    "master.port",
    "master.port.grpc",
    "volume.port",
    "volume.port.grpc",
    "filer.port",
    "filer.port.grpc",
    "s3.port.grpc",
)


def send(port: int, method: str, path: str, body: bytes | None = None) -> None:
    url = f"http://127.0.0.1:{port}{path}"
    signed = AWSRequest(method, url, data=body, headers={"Content-Type": "application/octet-stream"})
    S3SigV4Auth(Credentials("key", "secret"), "s3", "us-east-1").add_auth(signed)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(urllib.request.Request(url, body, dict(signed.headers), method=method), timeout=30) as reply:
        reply.read()


def try_out(port: int) -> None:
    try:
        send(port, "HEAD", "/bucket")
    except urllib.error.HTTPError:
        send(port, "PUT", "/bucket")
    send(port, "PUT", "/bucket/.ready", b"ready")
    send(port, "GET", "/bucket/.ready")
    send(port, "DELETE", "/bucket/.ready")


def main() -> None:
    programs, folder, port = arguments(__doc__)
    (folder / "s3.json").write_text(json.dumps({"identities": [IDENTITY]}))
    (folder / "master.toml").write_text(MASTER)
    options = {**OPTIONS, "dir": folder, "s3.port": port, **{name: reserve() for name in INNER_PORTS}}
    announce(port, lambda: try_out(port), folder)
    command = [str(programs / "weed"), "-logtostderr", "server"]
    become(command + [f"-{name}={value}" for name, value in options.items()], {"HOME": str(folder)}, folder / "log")


if __name__ == "__main__":
    main()
