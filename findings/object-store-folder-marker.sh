#!/bin/bash
# The object_store crate lists an S3 folder marker under a key with which it cannot be deleted.
#
# Versions: obstore 0.12.1 (Python bindings of the Rust crate object_store), moto 5.2.7 as the S3
#   server, boto3 1.45.11.
# Expected: deleting every key of a listing leaves the listing empty.
# What happens: a folder marker is an empty object whose key ends with a slash. The crate's paths
#   have no trailing slash, so the marker "logs/0/" is listed as "logs/0". No object has that key:
#   reading it fails, and deleting it succeeds without any effect. A program that empties a prefix
#   until it is empty never finishes.
# Seen:
#   listed: ['logs/0', 'logs/0/segment']
#   reading logs/0: FileNotFoundError
#   listed after deleting both: ['logs/0']
#   keys according to boto3: ['logs/0/']
set -u
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
{ python3 -m venv "$work/venv" &&
    "$work/venv/bin/pip" install -q obstore==0.12.1 'moto[s3]==5.2.7' boto3==1.45.11 flask flask-cors; } \
    > "$work/log" 2>&1 || { echo "could not run: pip"; tail -n 5 "$work/log"; exit 2; }
cat > "$work/program.py" <<'END'
import boto3
from moto.server import ThreadedMotoServer
from obstore.store import S3Store

server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
server.start()
endpoint = "http://%s:%d" % server.get_host_and_port()
s3 = boto3.client("s3", "us-east-1", endpoint_url=endpoint, aws_access_key_id="id", aws_secret_access_key="key")
s3.create_bucket(Bucket="bucket")
s3.put_object(Bucket="bucket", Key="logs/0/", Body=b"")
s3.put_object(Bucket="bucket", Key="logs/0/segment", Body=b"records")
store = S3Store("bucket", endpoint=endpoint, region="us-east-1", access_key_id="id", secret_access_key="key",
                client_options={"allow_http": True})
listed = lambda: [it["path"] for it in store.list("logs").collect()]
print("listed:", listed())
try:
    store.get("logs/0")
except Exception as error:
    print("reading logs/0:", type(error).__name__)
store.delete(listed())
print("listed after deleting both:", listed())
print("keys according to boto3:", [it["Key"] for it in s3.list_objects_v2(Bucket="bucket").get("Contents", [])])
server.stop()
END
NO_PROXY=127.0.0.1 no_proxy=127.0.0.1 timeout 60 "$work/venv/bin/python" "$work/program.py" \
    > "$work/seen" 2> "$work/log" || { echo "could not run"; tail -n 5 "$work/log"; exit 2; }
cat "$work/seen"
sed -n '/^# Seen:/,/^set/s/^#   //p' "$0" | cmp -s - "$work/seen"
