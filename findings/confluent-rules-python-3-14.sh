#!/bin/bash
# confluent-kafka has wheels for Python 3.14, but its extra for data contract rules has none.
#
# Versions: confluent-kafka 2.16.2, cel-python 0.5.0, pip on any Python.
# Expected: an extra installs from wheels wherever the package does.
# What happens: the extra "rules" requires google-re2 below 1.1.20251105, and that release is the first with a wheel for
#   Python 3.14. pip therefore compiles an older one, which needs the headers of Abseil and RE2. Naming cel-python in place of
#   the extra gives CEL rules from wheels alone.
# Seen:
#   the extra requires: google-re2<1.1.20251105
#   wheel of that for Python 3.13: yes
#   wheel of that for Python 3.14: no
#   wheel of confluent-kafka for Python 3.14: yes
#   wheels of cel-python and its dependencies for Python 3.14: yes
set -u
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unable() { echo "could not run: $1"; tail -n 5 "$work/log"; exit 2; }

python3 -m venv "$work/venv" > "$work/log" 2>&1 || unable "venv"
has_wheel() { # Python version, arguments of pip
    if timeout 20 "$work/venv/bin/pip" download --only-binary :all: --python-version "$1" --dest "$work/wheels" "${@:2}" > "$work/log" 2>&1
    then echo yes
    elif grep -q 'No matching distribution' "$work/log"; then echo no
    else echo unknown
    fi
}
client=$(has_wheel 3.14 --no-deps confluent-kafka==2.16.2)
[ "$client" = yes ] || unable "pip"
required=$(python3 - "$work"/wheels/confluent_kafka-*.whl <<'END'
import re, sys, zipfile
text = zipfile.ZipFile(sys.argv[1]).read("confluent_kafka-2.16.2.dist-info/METADATA").decode()
print(re.search(r'Requires-Dist: (google-re2[^;]*); extra == "rules"', text)[1])
END
)
tee "$work/seen" <<END
the extra requires: $required
wheel of that for Python 3.13: $(has_wheel 3.13 "$required")
wheel of that for Python 3.14: $(has_wheel 3.14 "$required")
wheel of confluent-kafka for Python 3.14: $client
wheels of cel-python and its dependencies for Python 3.14: $(has_wheel 3.14 cel-python==0.5.0)
END
! grep -q unknown "$work/seen" || unable "pip"
sed -n '/^# Seen:/,/^set/s/^#   //p' "$0" | diff - "$work/seen"
