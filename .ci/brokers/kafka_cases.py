"""The tests with Apache Kafka."""

import itertools
import json
import re
import time
from typing import ClassVar

import cases
from cases import deposits
from confluent_kafka import OFFSET_INVALID, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions
from processes import HOST, Orders, until
from servers import PASSWORD, Kafka, Oidc, token


class KafkaTests(cases.Cases):
    broker: ClassVar[Kafka]

    @classmethod
    def setUpClass(cls) -> None:
        cls.broker = cls.enterClassContext(Kafka())

    def test_mutual_tls_with_scram_works_and_a_wrong_password_stays_secret(self) -> None:
        self.broker.produce(deposits(5))
        self.check_passwords()
        (file := self.broker.dir / "java.properties").write_text(f"\ufeff# Java\r\nsasl.password: {PASSWORD}\r\n")
        self.secure_orders(password="replaced", properties_file=str(file)).expect_balance("ann", 5)

    def test_only_committed_transactions_take_effect(self) -> None:
        orders, producer = self.orders(), Producer(self.broker.client | {"transactional.id": "test"})
        producer.init_transactions()
        for cents, is_committed, total in [(1, True, 1), (2, False, 1), (4, True, 5), (8, False, 5)]:
            producer.begin_transaction()
            producer.produce("deposits", json.dumps({"cents": cents}), "ann")
            producer.flush()
            producer.commit_transaction() if is_committed else producer.abort_transaction()
            orders.expect_balance("ann", total)
        until("the markers are passed", lambda: orders.source()["partitions"][0]["position"] == 8)

    def test_all_codecs_odd_headers_and_added_partitions_are_read(self) -> None:
        orders, producer = self.orders(), Producer(self.broker.client)
        for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
            self.broker.produce(deposits(*[1] * 100), codec=codec)
        orders.expect_balance("ann", 500)
        self.broker.admin.create_partitions([NewPartitions("deposits", 2)])["deposits"].result()
        producer.produce("deposits", '{"cents": 1}', "ann", 1, headers=[(b"\xff", b"\xff"), ("empty", None)])
        producer.flush()
        orders.expect_balance("ann", 501)

    def test_consumer_groups_tool_shows_the_lag(self) -> None:
        self.broker.produce(deposits(1, 1))
        orders = self.orders()
        orders.expect_balance("ann", 2)
        orders.cli("sources", "pause", "deposits")
        until("it is paused", lambda: re.search(r"source_paused\{.*\} 1", orders.request(orders.admin[0], "/metrics")))
        self.broker.produce(deposits(1, 1, 1))
        describe = ["consumer.group.ConsumerGroupCommand", "--describe", "--group", "duractor.deposits"]
        until("the lag is shown", lambda: "deposits 0 2 5 3" in " ".join(self.broker.tool(*describe).split()))
        orders.cli("sources", "resume", "deposits")
        orders.expect_balance("ann", 5)

    def with_properties(self, text: str, flags: list[str] = [], **settings: str) -> Orders:
        (file := self.broker.dir / f"{time.monotonic_ns()}.properties").write_text(text)
        settings = {"kafka_servers": self.broker.address, "kafka_properties_file": str(file)} | settings
        return self.enterContext(Orders(flags, 1, **settings))

    def transact(self, producer: Producer, cents: int) -> None:
        producer.begin_transaction()
        producer.produce("deposits", json.dumps({"cents": cents}), "ann")
        producer.flush()

    def test_settings_of_another_program_break_no_guarantee(self) -> None:
        self.transact(producer := self.broker.transactional(), 100)
        producer.abort_transaction()
        self.broker.produce(deposits(1, 2))
        copied = """isolation.level=read_uncommitted topic.auto.offset.reset=latest check.crcs=false group.id=theirs
            enable.auto.commit=true api.version.request=false acks=0 retries=0 max.in.flight=100 partitioner=random
            transactional.id=theirs delivery.report.only.error=true queue.buffering.max.messages=1 topic.blacklist=.*"""
        (orders := self.with_properties("\n".join(copied.split()))).expect_balance("ann", 3)
        self.assertEqual([it.event.get_data()["cents"] for it in itertools.islice(self.broker.events(), 2)], [1, 2])
        self.assertEqual(orders.log().count("ignoring a Kafka setting"), len(copied.split()))
        theirs = Consumer(self.broker.client | {"group.id": "theirs"})
        self.assertEqual(theirs.committed([TopicPartition("deposits", 0)], 30)[0].offset, OFFSET_INVALID)

    def test_damaged_record_takes_no_effect_and_is_named(self) -> None:
        for cents in [1, 1000, 2]:
            self.broker.produce(deposits(cents), codec="none")
        [segment] = self.broker.dir.glob("0/deposits-0/*.log")
        with segment.open("r+b") as file:
            file.seek(file.read().index(b"1000}"))
            file.write(b"9")
        (orders := self.orders()).expect_error("at offset 1 is damaged")
        self.assertEqual((orders.balance("ann"), orders.source()["lag"]), (1, 2))
        orders.cli("sources", "seek", "deposits", "--partition", "0", "--to", "2", "--yes")
        orders.expect_balance("ann", 3)

    def test_open_transaction_shows_as_lag_and_is_named(self) -> None:
        self.broker.produce(deposits(1))
        (orders := self.orders()).expect_balance("ann", 1)
        self.transact(producer := self.broker.transactional(), 1000)
        self.broker.produce(deposits(*[1] * 500))
        orders.expect_error("open transaction")
        self.assertEqual(orders.source()["lag"], 501)
        producer.abort_transaction()
        orders.expect_balance("ann", 501)
        self.assertNotIn("transaction", json.dumps(orders.source()))

    def test_compacted_topic_is_refused_unless_it_is_allowed(self) -> None:
        self.broker.produce(deposits(1))
        (running := self.orders()).expect_balance("ann", 1)
        policy = ConfigEntry("cleanup.policy", "compact,delete", incremental_operation=AlterConfigOpType.SET)
        topic = ConfigResource("topic", "deposits", incremental_configs=[policy])
        self.broker.admin.incremental_alter_configs([topic])[topic].result()
        running.expect_error("is compacted")
        (new := self.orders()).expect_error("is compacted")
        self.assertEqual(new.balance("ann"), 0)
        (allowed := self.with_properties("", kafka_allow_compacted="true")).expect_balance("ann", 1)
        with self.assertRaisesRegex(AssertionError, "--replay"):
            allowed.cli("sources", "seek", "deposits", "--to", "earliest", "--yes")

    def test_oidc_works_with_the_least_rights_and_each_missing_one_is_named(self) -> None:
        port = self.enterContext(Oidc()).server_port
        settings = f"""sasl.oauthbearer.method=oidc
            sasl.oauthbearer.token.endpoint.url=http://{HOST}:{port}/token
            sasl.oauthbearer.client.id=least
            sasl.oauthbearer.client.secret={PASSWORD}"""
        self.broker.produce(deposits(1))
        self.with_properties(settings + "-typo", kafka_servers=self.broker.bearer).expect_error("token")
        orders = self.with_properties(settings, kafka_servers=self.broker.bearer)
        orders.expect_error("needs the right Read")
        self.broker.grant("least", "DESCRIBE", "deposits")
        until("the partition is found", lambda: orders.source()["lag"] == 1)
        orders.expect_error("needs the right Read")
        self.broker.grant("least", "READ", "deposits")
        self.broker.grant("least", "WRITE", "account-events")
        orders.expect_balance("ann", 1)
        self.transact(producer := self.broker.transactional(), 2)
        producer.commit_transaction()
        orders.expect_error("grant DescribeConfigs")
        self.broker.grant("least", "DESCRIBE_CONFIGS", "deposits")
        self.outlive_tokens(orders, 3)
        self.assertNotIn(PASSWORD, orders.log())

    def outlive_tokens(self, orders: Orders, total: int) -> None:
        """Deposits and awaits events for longer than a token lasts."""
        events, end = self.broker.events(), time.monotonic() + 15
        while time.monotonic() < end:
            self.broker.produce(deposits(cents := 100 + total % 100 + 1))
            orders.expect_balance("ann", total := total + cents)
            next(it for it in events if it.event.get_data()["cents"] == cents)

    def test_token_callback_works_and_its_failure_is_named(self) -> None:
        self.broker.grant("called", "READ", "deposits")
        self.broker.grant("called", "WRITE", "account-events")
        file = self.broker.dir / "token"
        orders = self.with_properties("", ["--kafka-token-file", str(file)], kafka_servers=self.broker.bearer)
        orders.expect_error("the token callback has failed")
        file.write_text(secret := token("called"))
        self.outlive_tokens(orders, 0)
        self.assertNotIn(secret, orders.log())
