"""Clients that authenticate with Kerberos and with delegation tokens during the faults."""

import contextlib
import json
import random

from clients import Workload
from cluster import QUORUM, SASL_PORT, address
from kerberos import Initiator, Rejected, SaslConnection
from report import until


class SignIn(Workload):
    def start(self):
        self.cluster.realm.add("alice", "alice")
        self.cluster.realm.kinit("alice")
        self.valid, self.revoked = [], []
        for function in self.use_kerberos, self.change_tokens:
            self.report.expect(function.__name__)
            self.spawn(function)

    def use_kerberos(self):
        """A connection may fail, but a valid ticket is never rejected."""
        self.stopping.wait(0.2)
        with contextlib.suppress(OSError), SaslConnection(f"{address(random.choice(QUORUM))}:{SASL_PORT}", timeout=5) as connection:
            try:
                connection.authenticate(Initiator().messages())
                self.report.advance("use_kerberos")
            except Rejected as error:
                self.report.anomaly("a valid ticket is rejected", error)

    def run_as(self, user, secret, nodes, *arguments):
        bootstrap = ",".join(f"{address(it)}:{SASL_PORT}" for it in nodes)
        return self.cluster.run(*arguments, "--json", "-b", bootstrap, f"--user={user}", f"--user-password-file={self.cluster.work / secret}")

    def change_tokens(self):
        """A token whose creation or revocation has an unknown outcome is in neither list. It expires
        after its lifetime, so that the metadata does not grow."""
        self.stopping.wait(2)
        if len(self.valid) > 2:
            if self.run_as("alice", "password", QUORUM, "token", "expire", (token := self.valid.pop(0))["id"]).returncode == 0:
                self.revoked.append(token)
        elif (done := self.run_as("alice", "password", QUORUM, "token", "create", "--max-lifetime=15m")).returncode == 0:
            self.valid.append(json.loads(done.stdout))
            self.report.advance("change_tokens")

    def check(self):
        """Every node accepts the valid tokens, and rejects the last revoked ones."""
        for token in self.valid + self.revoked[-3:]:
            (self.cluster.work / "hmac").write_text(token["hmac"])
            for node_id in QUORUM:
                def is_right():
                    done = self.run_as(token["id"], "hmac", [node_id], "topic", "list", "--mechanism=delegation-token")
                    return done.returncode == 0 if token in self.valid else "Authentication failed" in done.stderr
                until(f"node {node_id} to check token {token['id']}", is_right)
        self.report.log(f"checked {len(self.valid)} valid and {len(self.revoked[-3:])} revoked tokens")
