"""Tests of the `orders` example with real brokers. `run` in this directory starts them."""

import itertools
import json
import os
import random
import re
import subprocess
import sys
import tarfile
import threading
import unittest
from collections import Counter
from collections.abc import Iterator
from typing import ClassVar

from confluent_kafka import Producer
from confluent_kafka.admin import NewPartitions
from processes import BINARIES, HOST, Orders, free_ports, until
from servers import PASSWORD, Kafka, Nats

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
DEPOSITS = int(os.environ.get("DEPOSITS", 1_000_000))


def deposits(*amounts: int, customer: str = "ann") -> list[tuple[str, str]]:
    return [(customer, json.dumps({"cents": cents})) for cents in amounts]


class Cases(unittest.TestCase):
    """The cases that apply to both brokers."""

    broker: ClassVar[Kafka | Nats]

    def setUp(self) -> None:
        for topic in ["deposits", "account-events"]:
            self.recreate(topic)

    def recreate(self, topic: str, **options: int) -> None:
        self.broker.delete(topic)
        self.broker.create(topic, **options)

    def orders(self) -> Orders:
        return self.enterContext(Orders([f"--{self.broker.name}", self.broker.address]))

    def test_deposits_become_cloud_events_in_their_trace(self) -> None:
        self.broker.produce(deposits(5, 7), {"traceparent": f"00-{TRACE}-00f067aa0ba902b7-01"})
        self.orders().expect_balance("ann", 12)
        for published, cents in zip(itertools.islice(self.broker.events(), 2), [5, 7], strict=True):
            event = published.event
            self.assertEqual((published.key, event.get_subject(), event.get_data()), ("ann", "ann", {"cents": cents}))
            self.assertEqual((event.get_source(), event.get_type()), ("/duractor/account", "account.deposited"))
            self.assertIn(TRACE, published.traceparent or "")

    def test_operator_steers_the_source_and_its_dead_letters(self) -> None:
        self.broker.produce([("ann", "\x1b[2J"), ("ann", '{"dollars": 1}'), *deposits(1)])
        orders = self.orders()
        orders.expect_balance("ann", 1)
        self.assertIn("dollars", orders.cli("sources", "dead-letters", "deposits"))
        self.assertRegex(orders.request(orders.admin[0], "/metrics"), r"duractor_source_dead_letters\{.*\} 2")
        self.assertIn("retried: 2", orders.cli("sources", "retry", "deposits"))
        until("the retries fail", lambda: "retrying" not in orders.cli("sources", "dead-letters", "deposits"))
        self.assertIn("discarded: 2", orders.cli("sources", "discard", "deposits", "--yes"))
        orders.cli("sources", "seek", "deposits", "--to", "earliest", "--replay", "--yes")
        orders.expect_balance("ann", 2)

    def test_outage_stops_no_command_and_makes_no_dead_letter(self) -> None:
        self.broker.produce(deposits(1))
        orders = self.orders()
        orders.expect_balance("ann", 1)
        self.broker.kill(0)
        try:
            orders.expect_error("the broker is unavailable")
            orders.request(orders.http[0], "/accounts/ann/deposit", {"cents": 2})
        finally:
            self.broker.start(0)
        self.broker.produce(deposits(4))
        orders.expect_balance("ann", 7)
        amounts = (it.event.get_data()["cents"] for it in self.broker.events())
        self.assertEqual(set(itertools.takewhile(lambda cents: cents != 4, amounts)), {1, 2})
        until("the error is gone", lambda: "unavailable" not in json.dumps(orders.source()))
        self.assertEqual(orders.source()["dead_letters"], 0)

    def test_missing_and_recreated_topics_stop_the_source(self) -> None:
        self.broker.delete("deposits")
        orders = self.orders()
        orders.expect_error("does not exist")
        self.broker.create("deposits")
        self.broker.produce(deposits(1, 1, 1))
        orders.expect_balance("ann", total := 3)
        for count, is_running in [(1, False), (5, False), (9, True)]:
            is_running or orders.kill(0)
            self.recreate("deposits")
            self.broker.produce(deposits(*[10 * count] * count))
            is_running or orders.start(0)
            orders.expect_error("was recreated")
            self.assertEqual(orders.balance("ann"), total)
            orders.cli("sources", "seek", "deposits", "--partition", "0", "--to", "earliest", "--yes")
            orders.expect_balance("ann", total := total + 10 * count * count)

    def test_retention_that_passes_the_position_stops_the_source(self) -> None:
        self.broker.produce(deposits(1))
        orders = self.orders()
        orders.expect_balance("ann", 1)
        orders.kill(0)
        self.broker.produce(deposits(2, 4, 8))
        self.broker.expire(3)
        orders.start(0)
        orders.expect_error("has removed offsets")
        orders.cli("sources", "seek", "deposits", "--to", "earliest", "--yes")
        orders.expect_balance("ann", 9)

    def test_oversized_event_is_reported_and_published_once_it_fits(self) -> None:
        self.recreate("account-events", max_bytes=1_000)
        self.broker.produce(deposits(4, 8, customer=(long := "x" * 240)))
        orders = self.orders()
        orders.expect_balance(long, 12)
        until("the event is rejected", lambda: "the broker rejects" in orders.log())
        self.recreate("account-events")
        amounts = (it.event.get_data()["cents"] for it in self.broker.events() if it.key == long)
        self.assertEqual(list(itertools.islice(amounts, 2)), [4, 8])

    def test_wrong_address_is_named(self) -> None:
        address = f"{HOST}:{free_ports(1)[0]}"
        self.enterContext(Orders([f"--{self.broker.name}", address])).expect_error(address)

    def secure_orders(self, **settings: str) -> Orders:
        settings = {f"{self.broker.name}_{key}": it for key, it in (self.broker.secure | settings).items()}
        return self.enterContext(Orders([], 1, **settings))

    def check_passwords(self) -> None:
        self.secure_orders(password=PASSWORD).expect_balance("ann", 5)
        self.secure_orders(password=PASSWORD, cert="", key="").expect_error("the broker ")
        orders = self.secure_orders(password=PASSWORD + "-typo")
        orders.expect_error("the broker denies access")
        orders.cli("support-bundle", "--output", str(bundle := orders.dir / "bundle.tar"))
        with tarfile.open(bundle) as archive:
            files = [file.read().decode() for it in archive if (file := archive.extractfile(it))]
        self.assertNotIn(PASSWORD, "".join(files) + orders.log() + json.dumps(orders.source()))

    def test_deposits_are_exact_while_nodes_and_brokers_are_killed(self) -> None:
        broker = self.enterContext(type(self.broker)(3))
        for topic in ["deposits", "account-events"]:
            broker.create(topic, 6)
        orders = self.enterContext(Orders([f"--{broker.name}", broker.address], 3))
        expected, rng = Counter[str](), random.Random(0)

        def records() -> Iterator[tuple[str, str]]:
            for _ in range(DEPOSITS):
                customer, cents = f"c{rng.randrange(1_000)}", rng.randint(1, 1_000)
                expected[customer] += cents
                yield customer, f'{{"cents": {cents}}}'

        def passes(share: float) -> None:
            position = lambda: sum(it["position"] for it in orders.source()["partitions"])
            until(f"the source has read {share:.0%}", lambda: position() >= share * DEPOSITS, 300)

        (producer := threading.Thread(target=broker.produce, args=[records()], daemon=True)).start()
        for step in range(6):
            group = [orders, broker][step % 2]
            passes((2 * step + 1) / 14)
            until("all replicas of the broker are in sync", broker.is_whole)
            group.kill(step // 2)
            until("the other brokers have noticed", lambda: group is orders or not broker.is_whole())
            passes((2 * step + 2) / 14)
            group.start(step // 2)
        producer.join()
        passes(1)
        for customer, cents in expected.items():
            self.assertEqual(until("the account is read", lambda: orders.balance(customer)), cents, customer)

        found, newest, seen, repeats, events = Counter[str](), dict[str, str](), set[str](), 0, broker.events()
        while len(seen) < DEPOSITS:
            if (it := next(events)).event.get_id() in seen:
                repeats += 1
                continue
            seen.add(it.event.get_id())
            found[it.key] += it.event.get_data()["cents"]
            self.assertGreater(sequence := it.event.get_extension("sequence"), newest.get(it.key, ""))
            newest[it.key] = sequence
        self.assertEqual((found, orders.source()["dead_letters"]), (expected, 0))
        print(f"{DEPOSITS} deposits were exact, and {repeats} events were repeated", file=sys.stderr)


class KafkaTests(Cases):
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


class NatsTests(Cases):
    broker: ClassVar[Nats]

    @classmethod
    def setUpClass(cls) -> None:
        cls.broker = cls.enterClassContext(Nats())

    def test_mutual_tls_with_a_password_or_an_nkey_works_and_a_wrong_password_stays_secret(self) -> None:
        self.broker.produce(deposits(5))
        plain = self.broker.commands[0]
        self.broker.kill(0)
        self.broker.commands[0] = ["nats-server", "--config", self.broker.dir / "secure.conf"]
        self.broker.start(0)
        try:
            self.check_passwords()
            self.secure_orders(username="", credentials_file=str(self.broker.dir / "seed")).expect_balance("ann", 5)
        finally:
            self.broker.kill(0)
            self.broker.commands[0] = plain
            self.broker.start(0)

    def test_deleted_messages_leave_gaps(self) -> None:
        self.broker.produce(deposits(1, 2, 4, 8))
        for sequence in [2, 4]:
            self.broker.call(lambda it: it.delete_msg("deposits", sequence))
        (orders := self.orders()).expect_balance("ann", 5)
        self.assertIn("messages were deleted", orders.log())

    def test_work_queue_is_refused(self) -> None:
        self.broker.delete("deposits")
        self.broker.create("deposits", retention="workqueue")
        self.orders().expect_error("needs limits retention")


def bench(name: str, *arguments: str) -> int:
    with {"kafka": Kafka, "nats": Nats}[name]() as broker:
        for topic in ["bench-in", "bench-out"]:
            broker.create(topic, 6)
        variable = {"kafka": "DURACTOR_KAFKA_SERVERS", "nats": "DURACTOR_NATS_URL"}[name]
        return subprocess.call([BINARIES / "bench", "broker", *arguments], env=os.environ | {variable: broker.address})


del Cases
if sys.argv[1:2] == ["bench"]:
    sys.exit(bench(*sys.argv[2:]))
unittest.main(verbosity=2)
