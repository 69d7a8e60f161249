"""Rows for programs that ship logs, metrics and network flows to a topic."""

import contextlib
import http.client
import ipaddress
import json
import os
import platform
import re
import socket
import struct
import time

from launcher import free_port
from rig import TIMEOUT_SECONDS, TOOLS, Failure, OutputTopic, Row, printed
from workload import AT_LEAST_ONCE, AT_MOST_ONCE, EXACTLY_ONCE, through_kills

SHIPPERS = TOOLS / "shippers"
FIRST_ADDRESS = int(ipaddress.ip_address("10.0.0.0"))
FLOWS_PER_PACKET = 30


def connect(rig, address, family=socket.AF_INET):
    """Returns a connection to a shipper as soon as the shipper listens."""
    def attempt():
        connection = rig.enter_context(socket.socket(family))
        connection.settimeout(TIMEOUT_SECONDS)
        return connection if connection.connect_ex(address) == 0 else connection.close()

    return rig.wait("the shipper accepted a connection", attempt)


def syslog_ng(rig, guarantee):
    program, broker, port = SHIPPERS / "bin/syslog-ng", rig.broker(), free_port()
    rig.version = printed(r"Installer-Version: (\S+)", program, "--version")
    sink = OutputTopic(rig, broker.bootstrap, "logs")
    config = rig.write("syslog-ng.conf", f"""@version: 3.38
        log {{
            source {{ network(ip("127.0.0.1") port({port})); }};
            destination {{
                kafka-c(bootstrap-servers("{broker.bootstrap}") topic("logs") message("$MESSAGE")
                        config("enable.idempotence" => "true"));
            }};
            flags(flow-control);
        }};
        """)
    rig.spawn("syslog-ng", program, "--foreground", "--stderr", "--no-caps", "--cfgfile", config,
              "--persist-file", "./persist", "--pidfile", "./pid", "--control", "./control")
    connection = connect(rig, ("127.0.0.1", port))

    def send(numbers):
        connection.sendall("".join(f"<14>Jan  1 00:00:00 web app: {it}\n" for it in numbers).encode())

    return through_kills(rig, broker, guarantee, send, sink.read)


def collectd(rig, guarantee):
    program, broker = SHIPPERS / "bin/collectd", rig.broker()
    rig.version = printed(r"collectd (\d+\.\d+\.\d+)", program, "-h")
    sink = OutputTopic(rig, broker.bootstrap, "metrics",
                       lambda value: int(json.loads(value)[0]["values"][0]))
    config = rig.write("collectd.conf", f"""
        Hostname "web"
        BaseDir "{rig.work}"
        PluginDir "{SHIPPERS}/root/usr/lib/collectd"
        TypesDB "{SHIPPERS}/root/usr/share/collectd/types.db"
        WriteThreads 1
        LoadPlugin unixsock
        LoadPlugin write_kafka
        <Plugin unixsock>
            SocketFile "socket"
            SocketGroup "nogroup"
        </Plugin>
        <Plugin write_kafka>
            Property "bootstrap.servers" "{broker.bootstrap}"
            Property "enable.idempotence" "true"
            <Topic "metrics">
                Format JSON
            </Topic>
        </Plugin>
        """.rstrip(" "))
    process = rig.spawn("collectd", program, "-f", "-C", config)
    # The full path may be too long for a socket address.
    lines = connect(rig, f"/proc/{process.pid}/cwd/socket", socket.AF_UNIX).makefile("rw")
    started = time.time()

    def send(numbers):
        for start in range(0, len(numbers), 100):
            part = numbers[start:start + 100]
            lines.writelines(f"PUTVAL web/test/gauge {started + it / 1000:.3f}:{it}\n" for it in part)
            lines.flush()
            for _ in part:
                if not (response := lines.readline()).startswith("0 "):
                    raise Failure(f"collectd rejected a value: {response}")

    return through_kills(rig, broker, guarantee, send, sink.read)


def netflow_packet(numbers):
    """Returns a NetFlow version 5 packet with one flow from a different address for each number."""
    header = struct.pack(">HHIIIIBBH", 5, len(numbers), 1000, int(time.time()), 0, numbers[0], 0, 0, 0)
    # The two addresses, the packet and byte counts, the ports, and the protocol TCP.
    return header + b"".join(
        struct.pack(">II8xII8xHH2xB9x", FIRST_ADDRESS + it, FIRST_ADDRESS, 1, 100, 50_000, 443, 6)
        for it in numbers)


def pmacct(rig, guarantee):
    program, broker, port = SHIPPERS / "bin/nfacctd", rig.broker(), free_port()
    rig.version = printed(r"nfacctd (\d+\.\d+\.\d+)", program, "-V")
    sink = OutputTopic(rig, broker.bootstrap, "flows", lambda value: int(
        ipaddress.ip_address(json.loads(value)["ip_src"])) - FIRST_ADDRESS)
    host, kafka_port = broker.bootstrap.split(":")
    settings = {
        "nfacctd_ip": "127.0.0.1",
        "nfacctd_port": port,
        "plugins": "kafka",
        "aggregate": "src_host",
        "kafka_broker_host": host,
        "kafka_broker_port": kafka_port,
        "kafka_topic": "flows",
        "kafka_refresh_time": 1,
        "kafka_config_file": rig.write("librdkafka.conf", "global, enable.idempotence, true\n"),
    }
    config = rig.write("nfacctd.conf", "".join(f"{key}: {it}\n" for key, it in settings.items()))
    rig.spawn("nfacctd", program, "-f", config)
    rig.await_log("nfacctd", "waiting for NetFlow")
    # The Kafka plugin is another process, and misses flows that arrive before it has started.
    rig.await_log("nfacctd", "Purging cache - END")
    exporter = rig.enter_context(socket.socket(type=socket.SOCK_DGRAM))

    def send(numbers):
        for start in range(0, len(numbers), FLOWS_PER_PACKET):
            packet = netflow_packet(numbers[start:start + FLOWS_PER_PACKET])
            exporter.sendto(packet, ("127.0.0.1", port))

    return through_kills(rig, broker, guarantee, send, sink.read)


def nginx(rig, guarantee):
    root, broker, port = TOOLS / "legacy/debian", rig.broker(), free_port()
    libraries = (f"{root}/{it}/{platform.machine()}-linux-gnu" for it in ("lib", "usr/lib"))
    program, env = root / "usr/sbin/nginx", {**os.environ, "LD_LIBRARY_PATH": ":".join(libraries)}
    client = (root / "usr/share/lua/5.1/nginx/kafka/producer.lua").read_text()
    rig.version = ", lua-resty-kafka ".join([printed(r"nginx/(\S+)", program, "-v", env=env),
                                             re.search(r'_VERSION = "(.*?)"', client)[1]])
    sink = OutputTopic(rig, broker.bootstrap, "requests", lambda value: int(value[1:]))
    host, kafka_port = broker.bootstrap.split(":")
    rig.write("nginx.conf", f"""
        load_module {root}/usr/lib/nginx/modules/ndk_http_module.so;
        load_module {root}/usr/lib/nginx/modules/ngx_http_lua_module.so;
        daemon off; master_process off; pid nginx.pid; error_log stderr;
        events {{}}
        http {{
            access_log off;
            client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
            uwsgi_temp_path tmp; scgi_temp_path tmp;
            lua_package_path "{root}/usr/share/lua/5.1/?.lua";
            server {{
                listen 127.0.0.1:{port};
                return 204;
                log_by_lua_block {{
                    local brokers = {{ {{ host = "{host}", port = {kafka_port} }} }}
                    local options = {{
                        producer_type = "async", required_acks = -1, max_retry = 600,
                        socket_timeout = 60000, request_timeout = 30000,
                    }}
                    local producer = require("nginx.kafka.producer"):new(brokers, options)
                    assert(producer:send("requests", ngx.var.uri, ngx.var.uri))
                }}
            }}
        }}
        """)
    rig.spawn("nginx", program, "-e", "stderr", "-c", "nginx.conf", "-p", rig.work, env=env)
    connect(rig, ("127.0.0.1", port))
    connection = rig.enter_context(contextlib.closing(
        http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)))

    def send(numbers):
        for number in numbers:
            connection.request("GET", f"/{number}")
            connection.getresponse().read()

    return through_kills(rig, broker, guarantee, send, sink.read)


ROWS = [
    Row("syslog-ng", "[syslog-ng](#syslog-ng)", ("shippers",),
        "Forwards syslog messages from TCP with an idempotent producer.", EXACTLY_ONCE, syslog_ng),
    Row("collectd", "[collectd](#collectd)", ("shippers",),
        "`write_kafka` sends values as JSON with an idempotent producer.", EXACTLY_ONCE, collectd),
    Row("pmacct", "[pmacct](#pmacct)", ("shippers",),
        "`nfacctd` collects NetFlow records and sends them as JSON with an idempotent producer.",
        AT_MOST_ONCE, pmacct),
    Row("nginx", "[nginx](#nginx-with-lua-resty-kafka)", ("legacy",),
        "Sends one record for each HTTP request, in version 0 of Produce.", AT_LEAST_ONCE, nginx),
]
