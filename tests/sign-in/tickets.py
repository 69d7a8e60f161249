"""Kerberos with stock clients, and with tickets that must be rejected."""

import glob
import json
import os
import resource
import shutil
import struct
import subprocess
from unittest import mock

from brokers import JAVA, SMALL_JVM
from kafka_wire import block
from kerberos import REALM, TOOLS, Initiator, Rejected
from launcher import TARGET, DevBroker, until
from rig import BINARY, expect

REAUTHENTICATION = '[defaults]\n"connections.max.reauth.ms" = {}'


def output_of(command, text=None):
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, (command, done.stderr[-2000:])
    return done.stdout


def topics(connection):
    """Sends a Metadata request, and returns whether `t` is visible."""
    return b"\0\1t" in connection.call(3, 1, struct.pack(">i", -1))


def rejects(rig, messages, *reason):
    """The client gets the same error whatever the reason is."""
    error = expect(Rejected, rig.connect().authenticate, messages)
    assert error.args == (58, "Authentication failed: the broker did not accept the Kerberos ticket"), error
    rig.logs("authentication failed", *reason)


def clients(rig):
    rig.start(REAUTHENTICATION.format(3000))
    rig.create_topic()
    (properties := rig.work / "java.properties").write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka\nsasl.jaas.config="
        f'com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="{rig.work}/alice" principal="alice";')

    def java(tool, *flags):
        return [*SMALL_JVM, f"-Djava.security.krb5.conf={os.environ['KRB5_CONFIG']}", "-cp", f"{JAVA}/kafka/*", f"org.apache.kafka.tools.{tool}",
                "--bootstrap-server", rig.address, "--topic=t", f"--command-config={properties}", *flags]
    consumer = subprocess.Popen(java("consumer.ConsoleConsumer", "--partition=0", "--offset=earliest", "--max-messages=5"), stdout=subprocess.PIPE, text=True)
    rig.callback(consumer.kill)
    output_of(java("ConsoleProducer"), "java\n")
    assert consumer.stdout.readline() == "java\n"

    def has_reauthenticated():
        peers = [it.split("peer=")[1].split()[0] for it in rig.broker.log.read_text().splitlines() if "GSSAPI" in it]
        return len(peers) > len(set(peers))
    until("Java authenticates again on the same connection", has_reauthenticated)

    names = ["sarama", "sarama-sasl-v0", "franz-go"]
    for name in names:
        task = {"bootstrap": rig.address, "mechanism": "GSSAPI", "user": "alice", "realm": REALM, "keytab": f"{rig.work}/alice", "topic": "t", "value": name}
        assert (result := output_of([TARGET / "tools/go/clients", "authentication", name], json.dumps(task))) == "ok\n", (name, result)
    kcat = [TOOLS / "bin/kcat", "-b", rig.address, "-t", "t", "-Xsecurity.protocol=SASL_PLAINTEXT", "-Xsasl.kerberos.min.time.before.relogin=0"]
    output_of([*kcat, "-P"], "kcat\n")
    assert output_of([*kcat, "-Ce"]).split() == ["java", *names, "kcat"]
    assert consumer.communicate(timeout=180)[0].split() == [*names, "kcat"]
    assert rig.broker.metric("corelog_authentication_failures_total") == 0
    rig.logs('user="alice"', f'credential="alice@{REALM}"')


def rejections(rig):
    rig.add("HTTP/localhost", "broker.keytab")
    rig.start(kerberos="principal-to-local-rules = 'RULE:[1:$1](alice|Bob)/L'")
    rig.create_topic()
    connection = rig.connect()
    captured = connection.authenticate(Initiator(is_mutual=False).messages())
    assert topics(connection)
    rejects(rig, (it for it in captured), "Request is a replay")
    rig.start(kerberos="principal-to-local-rules = 'RULE:[1:$1](alice|Bob)/L'")
    rejects(rig, (it for it in captured), "Request is a replay")
    rejects(rig, Initiator("HTTP/localhost").messages(), "HTTP/localhost", "service-name")
    rejects(rig, Initiator().messages(choice=b"\4\0\0\0"), "requires a security layer")
    rejects(rig, (it for it in [Initiator(is_mutual=False).ticket, captured[1]]), "negotiation failed")
    rejects(rig, (it for it in [b"not a ticket"]), "cannot accept the Kerberos ticket")
    for name in "Bob", "carol":
        rig.add(name, name)
    rig.kinit("Bob")
    (connection := rig.connect()).authenticate(Initiator().messages(choice=b"\1\0\0\0alice"))
    assert not topics(connection), "the authorization id must not select the user"
    rig.logs('user="bob"')
    rig.kinit("carol")
    rejects(rig, Initiator().messages(), "no user name", "carol")
    rig.broker.stop()
    assert "replay" not in output_of([BINARY, "log", "verify", rig.work / "broker/data"])


def clocks(rig):
    """The ticket is valid for a day. Only the broker's wall clock is moved."""
    [library] = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    for offset, reason in ("+1h", "Clock skew too great"), ("+2d", "Ticket expired"):
        with mock.patch.dict(os.environ, LD_PRELOAD=library, FAKETIME=offset, DONT_FAKE_MONOTONIC="1"):
            rig.start()
        rejects(rig, Initiator().messages(), reason)


def keytabs(rig):
    rig.start()
    old = Initiator()
    shutil.copy(rig.keytab, rig.work / "new.keytab")
    new_keytab = rig.change_key("kafka/localhost", "new.keytab")
    rig.kinit("alice")
    rejects(rig, Initiator().messages(), "not found in keytab")
    rig.keytab.unlink()
    expect(ConnectionError, rig.connect().authenticate, Initiator().messages())
    rig.logs("cannot use the keytab", str(rig.keytab))
    new_keytab.rename(rig.keytab)
    (cache := rig.work / "broker/data/kerberos-replay-cache").mkdir()
    expect(ConnectionError, rig.connect().authenticate, Initiator().messages())
    rig.logs("cannot use the replay cache")
    cache.rmdir()
    for initiator in old, Initiator():
        rig.connect().authenticate(initiator.messages())
    rig.run("kadmin.local", "delprinc", "kafka/localhost")
    rig.add("kafka/localhost", "other.keytab")
    rig.kinit("alice")
    rejects(rig, Initiator().messages(), "cannot decrypt ticket")

    # As from Active Directory: another principal with the same key comes first.
    keytab = (rig.work / "other.keytab").read_bytes()
    rig.keytab.write_bytes(keytab.replace(b"kafka", b"other") + keytab[2:])
    captured = rig.connect().authenticate(Initiator(is_mutual=False).messages())
    rejects(rig, (it for it in captured), "Request is a replay")


def descriptors(rig):
    """A broker that runs out of file descriptors during the exchange does not reject the ticket."""
    rig.start()
    limits = resource.prlimit(rig.broker.pid, resource.RLIMIT_NOFILE)

    def exhaust_after_ticket(messages):
        reply = yield next(messages)
        resource.prlimit(rig.broker.pid, resource.RLIMIT_NOFILE, (0, limits[1]))
        while True:
            reply = yield messages.send(reply)
    expect(ConnectionError, rig.connect().authenticate, exhaust_after_ticket(Initiator().messages()))
    resource.prlimit(rig.broker.pid, resource.RLIMIT_NOFILE, limits)
    rig.logs('user="alice"', "the Kerberos library failed", "Too many open files")
    assert rig.broker.metric("corelog_authentication_failures_total") == 1
    assert rig.broker.metric("corelog_frames_bad_total") == 0
    rig.connect().authenticate(Initiator().messages())


def sessions(rig):
    rig.start(REAUTHENTICATION.format(600_000))
    rig.create_topic()
    # Older clients send raw tokens without a handshake.
    for is_mutual in False, True:
        raw, messages, reply = rig.connect(), Initiator(is_mutual=is_mutual).messages(), None
        for _ in range(1 + is_mutual):
            raw.socket.sendall(block(messages.send(reply)))
            reply = raw.input.read(int.from_bytes(raw.input.read(4), "big"))
        raw.socket.sendall(block(messages.send(reply)))
        assert topics(raw)

    connection = rig.connect()
    for _ in range(2):
        connection.authenticate(Initiator().messages())
        assert connection.lifetime_ms == 600_000 and topics(connection)
    rig.add("admin", "admin")
    rig.kinit("admin")
    expect(Rejected, connection.authenticate, Initiator().messages())
    rig.logs("re-authentication as a different user")

    unfinished = rig.connect()
    unfinished.authenticate(it for it in [Initiator().ticket])
    expect(ConnectionError, topics, unfinished)


def startup(rig):
    def doctor(*flags):
        done = subprocess.run([BINARY, "doctor", "--json", f"--dir={rig.work}/doctor", *flags], capture_output=True, text=True)
        return next(it for it in map(json.loads, done.stdout.splitlines()) if it["what"] == "kerberos")
    assert doctor(f"--keytab={rig.keytab}")["state"] == "ok"
    assert doctor(f"--keytab={rig.work}/alice")["state"] == "missing"
    assert "cannot use the keytab" in str(expect(SystemExit, rig.start, "", 'service-name = "other"'))

    # An empty file hides the system's library.
    (rig.work / "libgssapi_krb5.so.2").touch()
    with mock.patch.dict(os.environ, LD_LIBRARY_PATH=str(rig.work)):
        DevBroker(BINARY, rig.work / "plain", ["--shards=1", "--memory=64MiB", "--console=off", "--registry=off"], 'journal = "32MiB"').kill()
        assert "install libgssapi-krb5-2" in str(expect(SystemExit, rig.start))
        assert [doctor()["state"], doctor(f"--keytab={rig.keytab}")["state"]] == ["ok", "missing"]
