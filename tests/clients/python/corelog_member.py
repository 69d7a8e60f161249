"""A member of a consumer group: `corelog consume --group`.

    corelog_member.py NAME BOOTSTRAP GROUP TOPIC

The output is that of members.py, without commits. The CLI does not report assignments, so one is
inferred whenever a partition's offsets are not consecutive.

This process execs the CLI, so that a kill reaches the CLI, and a child process forwards the output.
If the parent forwarded it, a kill could drop lines for records that were already committed, and the
group would appear to have skipped them.
"""

import os
import signal
import sys
import threading


def leave_with_input(member):
    sys.stdin.read()
    if os.getppid() == member:
        os.kill(member, signal.SIGINT)


def forward_output(lines):
    ends = {}
    for line in lines:
        partition, offset, _ = line.split(" ")
        if ends.get(partition) != int(offset):
            print("A")
        ends[partition] = int(offset) + 1
        print("R", line, end="", flush=True)


def main(bootstrap, group, topic):
    command = [os.environ["CORELOG_BIN"], "consume", topic, "--group", group, "--bootstrap", bootstrap]
    command += ["--format", "%p %o %k\\n"]
    member, (printed, prints) = os.getpid(), os.pipe()
    if os.fork() > 0:
        os.dup2(prints, sys.stdout.fileno())
        os.execv(command[0], command)
    os.close(prints)
    threading.Thread(target=leave_with_input, args=(member,), daemon=True).start()
    forward_output(os.fdopen(printed))
    # Skip interpreter shutdown: the other thread may still be blocked on standard input.
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[2:])
