"""The tests that apply to every broker."""

import itertools
import json
import os
import random
import shutil
import sys
import tarfile
import threading
import unittest
from collections import Counter
from collections.abc import Iterator
from typing import Any, ClassVar

from processes import HOST, Orders, free_ports, until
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

    def recreate(self, topic: str, **options: Any) -> None:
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
        self.assertIn('"cents" is missing', orders.cli("sources", "dead-letters", "deposits"))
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

    def test_topic_that_is_recreated_under_running_readers_stops_every_partition(self) -> None:
        self.recreate("deposits", partitions=4)
        customers = [f"c{number}" for number in range(20)]
        fill = lambda *amounts: self.broker.produce(it for key in customers for it in deposits(*amounts, customer=key))
        fill(1)
        orders = self.orders()
        orders.expect_balance("c0", 1)
        with orders.frozen():
            self.recreate("deposits", partitions=4)
            fill(10, 10, 10)
        until("all have stopped", lambda: all("was recreated" in str(it) for it in orders.source()["partitions"]), 20)
        self.assertEqual({orders.balance(it) for it in customers}, {1})
        orders.cli("sources", "seek", "deposits", "--to", "earliest", "--yes")
        for customer in customers:
            orders.expect_balance(customer, 31)

    def test_topic_that_is_recreated_before_a_record_is_read_stops_the_source(self) -> None:
        self.broker.produce(deposits(1, 1))
        (orders := self.orders()).expect_balance("ann", 2)
        orders.cli("sources", "pause", "deposits")
        orders.cli("sources", "seek", "deposits", "--to", "earliest", "--replay", "--yes")
        orders.cli("sources", "seek", "deposits", "--to", "latest", "--yes")
        self.recreate("deposits")
        self.broker.produce(deposits(10, 10, 10))
        orders.cli("sources", "resume", "deposits")
        orders.expect_error("was recreated")
        self.assertEqual(orders.balance("ann"), 2)

    def test_broker_that_is_restored_from_an_old_copy_stops_the_source(self) -> None:
        broker = self.enterContext(type(self.broker)())
        for topic in ["deposits", "account-events"]:
            broker.create(topic)
        broker.produce(deposits(1, 1))
        (orders := self.enterContext(Orders([f"--{broker.name}", broker.address]))).expect_balance("ann", 2)
        first_new = orders.source()["partitions"][0]["position"]
        with broker.stopped():
            shutil.copytree(broker.dir / "0", broker.dir / "copy")
        broker.produce(deposits(1, 1))
        orders.expect_balance("ann", 4)
        with orders.frozen():
            with broker.stopped():
                shutil.rmtree(broker.dir / "0")
                (broker.dir / "copy").rename(broker.dir / "0")
            broker.produce(deposits(*[10] * 5))
        orders.expect_error("has lost records", 20)
        self.assertEqual(orders.balance("ann"), 4)
        orders.cli("sources", "seek", "deposits", "--partition", "0", "--to", str(first_new), "--yes")
        orders.expect_balance("ann", 54)

    def test_broker_that_hangs_is_named(self) -> None:
        self.broker.produce(deposits(1))
        (orders := self.orders()).expect_balance("ann", 1)
        with self.broker.frozen():
            orders.expect_error("the broker is unavailable")
        self.broker.produce(deposits(2))
        orders.expect_balance("ann", 3)

    def test_added_field_is_ignored_and_a_mistyped_one_is_a_dead_letter(self) -> None:
        values = ['{"cents": 1, "channel": {"name": "web"}}', '{"cents": "many"}', '{"Cents": 4}', '{"cents": 2}']
        self.broker.produce(("ann", value) for value in values)
        (orders := self.orders()).expect_balance("ann", 3)
        self.assertEqual(orders.source()["dead_letters"], 2)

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
