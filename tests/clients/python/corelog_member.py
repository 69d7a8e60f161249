"""A member of a consumer group: `corelog consume --group`.

    corelog_member.py NAME BOOTSTRAP GROUP TOPIC

It says what members.py says, but for commits. The command does not tell of assignments: where it goes on elsewhere in a
partition than behind the record before, there must have been one.

This process becomes the command, so that a kill meets it, and a child passes on what it prints. The other way round, what a
killed parent had not passed on yet would be committed, and look like records that the group has skipped.
"""

import os
import signal
import sys
import threading


def leave_with_input(member):
    sys.stdin.read()
    if os.getppid() == member:
        os.kill(member, signal.SIGINT)


def pass_on(lines):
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
    pass_on(os.fdopen(printed))
    # The other thread may still hold standard input.
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[2:])
