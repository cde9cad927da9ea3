"""Kafka and NATS servers, which are used through their official clients for Python."""

import asyncio
import base64
import itertools
import json
import logging
import os
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, TypeVar

import nats
import nkeys
from cloudevents.core.bindings import http, kafka
from cloudevents.core.v1.event import CloudEvent
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, AdminClient, NewTopic
from confluent_kafka.admin import ResourcePatternType, ResourceType
from nats.js import JetStreamContext
from nats.js.api import AckPolicy, ConsumerConfig, StreamSource, StreamState
from processes import HOST, Group, free_ports, run, thirds, until

T = TypeVar("T")
Headers = dict[str, str]
PASSWORD = "the-secret-password"
JAVA = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-Dlog4j2.level=warn", "-cp", f"{os.environ['KAFKA_JARS']}/*"]
logging.disable()


@dataclass
class Published:
    key: str
    event: CloudEvent
    traceparent: str | None


def certify(dir: Path) -> dict[str, str]:
    """Makes a certificate that signs another for both server and client. Returns the client's settings."""
    new = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes"]
    run(*new, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.pem", cwd=dir)
    signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:false"]
    names = ["-subj", "/CN=peer", "-addext", f"subjectAltName=IP:{HOST}"]
    run(*new, *signed, *names, "-keyout", "key.pem", "-out", "cert.pem", cwd=dir)
    (dir / "both.pem").write_text((dir / "key.pem").read_text() + (dir / "cert.pem").read_text())
    return {name: str(dir / f"{name}.pem") for name in ["ca", "cert", "key"]}


def token(user: str, seconds: int = 3_600) -> str:
    """Returns a JWT without a signature, which Kafka's default validator accepts."""
    parts = [{"alg": "none"}, {"sub": user, "iat": int(time.time()) - 1, "exp": int(time.time()) + seconds}]
    return "".join(base64.urlsafe_b64encode(json.dumps(it).encode()).decode().rstrip("=") + "." for it in parts)


class Oidc(ThreadingHTTPServer):
    """A token endpoint, which gives a client with the right secret a token in its name."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["content-length"]))
            user, secret = base64.b64decode(self.headers["authorization"].split()[1]).decode().split(":")
            body = json.dumps({"access_token": token(user, 10)} if secret == PASSWORD else {}).encode()
            self.send_response(200 if secret == PASSWORD else 401)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: Any) -> None:
            pass

    def __init__(self) -> None:
        super().__init__((HOST, 0), self.Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class Kafka(Group):
    """Brokers with a plain listener, one that needs mutual TLS and SCRAM, and one for bearer tokens.

    Only the users of tokens need rights."""

    name = "kafka"

    def __init__(self, count: int = 1) -> None:
        super().__init__()
        bearer, ports = (all := free_ports(4 * count))[:count], all[count:]
        plain, secure, controller = thirds(ports)
        self.bearer = f"{HOST}:{bearer[0]}"
        self.address, self.count = ",".join(f"{HOST}:{port}" for port in plain), count
        self.secure = {"servers": f"{HOST}:{secure[0]}", "username": "orders", **certify(self.dir)}
        self.client = {"bootstrap.servers": self.address, "log_level": 0}
        cluster = base64.b32encode(os.urandom(15)).decode()[:21] + "A"
        for index in range(count):
            file = self.dir / f"{index}.properties"
            file.write_text(f"""
                process.roles=broker,controller
                node.id={index}
                controller.quorum.voters={",".join(f"{at}@{HOST}:{port}" for at, port in enumerate(controller))}
                controller.listener.names=CONTROLLER
                listeners=PLAINTEXT://{HOST}:{plain[index]},SASL_SSL://{HOST}:{secure[index]},\\
                    CONTROLLER://{HOST}:{controller[index]},BEARER://{HOST}:{bearer[index]}
                listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT,\\
                    BEARER:SASL_PLAINTEXT
                listener.name.bearer.sasl.enabled.mechanisms=OAUTHBEARER
                listener.name.bearer.oauthbearer.sasl.jaas.config=\\
                    org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \\
                    unsecuredLoginStringClaim_sub=broker;
                listener.name.bearer.oauthbearer.connections.max.reauth.ms=10000
                authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
                super.users=User:ANONYMOUS;User:orders
                sasl.enabled.mechanisms=SCRAM-SHA-512
                listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=\\
                    org.apache.kafka.common.security.scram.ScramLoginModule required;
                listener.name.sasl_ssl.ssl.client.auth=required
                ssl.keystore.type=PEM
                ssl.keystore.location={self.dir}/both.pem
                ssl.truststore.type=PEM
                ssl.truststore.location={self.dir}/ca.pem
                log.dirs={self.dir}/{index}
                auto.create.topics.enable=false
                min.insync.replicas={count // 2 + 1}
                offsets.topic.replication.factor={count}
                offsets.topic.num.partitions=1
                transaction.state.log.replication.factor=1
                transaction.state.log.min.isr=1
                transaction.state.log.num.partitions=1
            """)
            user = f"SCRAM-SHA-512=[name=orders,password={PASSWORD}]"
            run(*JAVA, "kafka.tools.StorageTool", "format", "-t", cluster, "-c", file, "--add-scram", user)
            self.commands.append([*JAVA, "kafka.Kafka", file])
        self.admin = AdminClient(self.client)

    def tool(self, name: str, *arguments: str) -> str:
        return run(*JAVA, f"org.apache.kafka.tools.{name}", "--bootstrap-server", self.address, *arguments)

    def create(self, topic: str, partitions: int = 1, max_bytes: int = 1 << 20, policy: str = "delete") -> None:
        config = {"max.message.bytes": str(max_bytes), "cleanup.policy": policy}
        new = NewTopic(topic, partitions, self.count, config=config)
        until("the brokers are up", lambda: len(self.admin.list_topics(timeout=2).brokers) == self.count)
        until("the topic is created", lambda: self.admin.create_topics([new])[topic].result() is None)
        until("the topic is known", lambda: self.admin.list_topics(topic, timeout=2).topics[topic].partitions)

    def delete(self, topic: str) -> None:
        if topic in self.admin.list_topics(timeout=60).topics:
            self.admin.delete_topics([topic])[topic].result()

    def grant(self, user: str, operation: str, topic: str) -> None:
        resource = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL)
        right = AclBinding(*resource, f"User:{user}", "*", AclOperation[operation], AclPermissionType.ALLOW)
        self.admin.create_acls([right])[right].result()

    def transactional(self) -> Producer:
        producer = Producer(self.client | {"transactional.id": "test"})
        producer.init_transactions()
        return producer

    def is_whole(self) -> bool:
        topics = self.admin.list_topics(timeout=5).topics.values()
        return all(len(it.isrs) == self.count for topic in topics for it in topic.partitions.values())

    def expire(self, count: int) -> None:
        for deleted in self.admin.delete_records([TopicPartition("deposits", 0, count)]).values():
            deleted.result()

    def produce(self, records: Iterable[tuple[str, str]], headers: Headers | None = None, codec: str = "zstd") -> None:
        reliable = {"enable.idempotence": True, "message.timeout.ms": 0, "compression.type": codec}
        producer, errors = Producer(self.client | reliable), []
        for key, value in records:
            while len(producer) > 20_000:
                producer.poll(0.1)
            producer.produce("deposits", value, key, headers=headers, on_delivery=lambda it, _: it and errors.append(it))
        assert producer.flush(120) == 0 and not errors, errors

    def events(self) -> Iterator[Published]:
        """Returns the events from the start, and fails if the next one takes a minute."""
        consumer = Consumer(self.client | {"group.id": "test", "enable.auto.commit": False})
        partitions = consumer.list_topics("account-events", 60).topics["account-events"].partitions
        consumer.assign([TopicPartition("account-events", at, OFFSET_BEGINNING) for at in partitions])
        while message := consumer.poll(60):
            headers = dict(message.headers())
            event = kafka.from_binary_event(kafka.KafkaMessage(headers, message.key(), message.value()))
            yield Published(message.key().decode(), event, headers.get("traceparent", b"").decode() or None)
        raise AssertionError("an event is missing")


class Nats(Group):
    """Servers with JetStream. With `secure.conf`, the first needs mutual TLS, and a password or an NKey."""

    name, program = "nats", "nats-server"

    def __init__(self, count: int = 1, more: str = "", jetstream: str = "") -> None:
        super().__init__()
        clients, routes, _ = thirds(free_ports(3 * count))
        self.address, self.count = ",".join(f"nats://{HOST}:{port}" for port in clients), count
        self.port = clients[0]
        self.secure = {"url": self.address, "username": "orders", **certify(self.dir)}
        seed = nkeys.encode_seed(os.urandom(32), nkeys.PREFIX_BYTE_USER)
        (self.dir / "seed").write_bytes(b"\xef\xbb\xbf" + seed + b"\r\n")
        (self.dir / "secure.conf").write_text(f"""
            include "./0.conf"
            tls {{ ca_file: "{self.dir}/ca.pem", cert_file: "{self.dir}/cert.pem", key_file: "{self.dir}/key.pem"
                verify: true }}
            authorization {{ users: [{{ user: orders, password: "{PASSWORD}" }},
                {{ nkey: {nkeys.from_seed(bytearray(seed)).public_key.decode()} }}] }}
        """)
        for index in range(count):
            peers = ",".join(f'"nats://{HOST}:{port}"' for port in routes)
            cluster = f'cluster {{ name: test, listen: "{HOST}:{routes[index]}", routes: [{peers}] }}'
            (file := self.dir / f"{index}.conf").write_text(f"""
                server_name: server{index}
                listen: "{HOST}:{clients[index]}"
                jetstream {{ store_dir: "{self.dir}/{index}", {jetstream} }}
                {more}
                {cluster if count > 1 else ""}
            """)
            self.commands.append([self.program, "--config", file])

    def call(self, use: Callable[[JetStreamContext], Awaitable[T]]) -> T:
        async def connected() -> T:
            client = await nats.connect(self.address.split(","), reconnect_time_wait=0.2, max_reconnect_attempts=300)
            try:
                return await use(client.jetstream())
            finally:
                await client.close()

        return asyncio.run(connected())

    def create(self, topic: str, partitions: int = 1, max_bytes: int = -1, **more: Any) -> None:
        config = {"subjects": [f"{topic}.>"], "num_replicas": self.count, "max_msg_size": max_bytes} | more
        until("the stream is created", lambda: self.call(lambda it: it.add_stream(name=topic, **config)))

    def mirror(self, name: str, origin: str, filter: str | None = None, **more: Any) -> None:
        self.delete(name)
        self.create(name, subjects=None, mirror=StreamSource(origin, filter_subject=filter), **more)

    def state(self, topic: str) -> StreamState:
        return self.call(lambda it: it.stream_info(topic)).state

    def send_raw(self, records: Iterable[tuple[bytes, bytes, str]]) -> None:
        """Publishes subjects and headers that a client would refuse."""
        with socket.create_connection((HOST, self.port)) as server, server.makefile("rb") as replies:
            server.sendall(b'CONNECT {"headers": true, "verbose": false}\r\n')
            for key, header, value in records:
                head = b"NATS/1.0\r\n%s\r\n\r\n" % header
                sizes = (len(head), len(head) + len(value))
                server.sendall(b"HPUB deposits.%s %d %d\r\n%s%s\r\n" % (key, *sizes, head, value.encode()))
            server.sendall(b"PING\r\n")
            assert any(line.startswith(b"PONG") for line in replies)

    def delete(self, topic: str) -> None:
        if any(it.config.name == topic for it in self.call(lambda it: it.streams_info())):
            self.call(lambda it: it.delete_stream(topic))

    def is_whole(self) -> bool:
        clusters = [self.call(lambda it: it.stream_info(name)).cluster for name in ["deposits", "account-events"]]
        return all(it.leader and all(replica.current and not replica.offline for replica in it.replicas) for it in clusters)

    def expire(self, count: int) -> None:
        self.call(lambda it: it.purge_stream("deposits", seq=count + 1))

    def produce(self, records: Iterable[tuple[str, str]], headers: Headers | None = None) -> None:
        numbered, prefix = enumerate(records), os.urandom(4).hex()

        async def send(context: JetStreamContext) -> None:
            for number, (key, value) in numbered:
                with_id = {"Nats-Msg-Id": f"{prefix}-{number}", **(headers or {})}
                for attempt in itertools.count():
                    try:
                        await context.publish(f"deposits.{key}", value.encode(), 2, headers=with_id)
                        break
                    except nats.errors.Error:
                        assert attempt < 300, "the stream does not accept the record"
                        await asyncio.sleep(0.2)

        self.call(lambda context: asyncio.gather(*(send(context) for _ in range(256))))

    def events(self) -> Iterator[Published]:
        """Returns the events from the start, and fails if the next one takes a minute."""
        start = 1

        async def fetch(context: JetStreamContext) -> list[Any]:
            config = ConsumerConfig(deliver_policy="by_start_sequence", opt_start_seq=start, ack_policy=AckPolicy.NONE)
            config.num_replicas, config.mem_storage = 1, True
            return await (await context.pull_subscribe("account-events.>", config=config)).fetch(10_000, 1)

        while True:
            for message in until("the next event", lambda: self.call(fetch), 60):
                start = message.metadata.sequence.stream + 1
                event = http.from_binary_event(http.HTTPMessage(message.headers, message.data))
                yield Published(message.subject.split(".", 1)[1], event, message.headers.get("traceparent"))


class DebianNats(Nats):
    program = "/usr/sbin/nats-server"
