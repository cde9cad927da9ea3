"""The tests with NATS JetStream."""

import itertools
import json
import os
from typing import ClassVar

import cases
from cases import deposits
from nats.js.api import StreamSource
from processes import HOST, Orders, free_ports, until
from servers import PASSWORD, DebianNats, Nats

ONE = '{"cents": 1}'


class NatsTests(cases.Cases):
    broker: ClassVar[Nats]
    server = Nats

    @classmethod
    def setUpClass(cls) -> None:
        cls.broker = cls.enterClassContext(cls.server())

    def test_mutual_tls_with_a_password_or_an_nkey_works_and_a_wrong_password_stays_secret(self) -> None:
        self.broker.produce(deposits(5))
        plain = self.broker.commands[0]
        self.broker.kill(0)
        self.broker.commands[0] = [self.broker.program, "--config", self.broker.dir / "secure.conf"]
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

    def test_stream_with_a_ttl_per_message_is_refused(self) -> None:
        if isinstance(self.broker, DebianNats):
            self.skipTest("this server has no TTL per message")
        self.broker.delete("deposits")
        self.broker.create("deposits", allow_msg_ttl=True)
        self.orders().expect_error("allows a TTL per message")

    def other_server(self, **config: str) -> Nats:
        server = self.enterContext(self.server(**config))
        for topic in ["deposits", "account-events"]:
            server.create(topic)
        return server

    def test_odd_headers_and_subjects_stop_nothing(self) -> None:
        (orders := self.orders()).expect_balance("ann", 0)
        wide = "a\u3000b"
        odd = [(b"ann", b"Order Number: 7"), (b"ann", b"city: K\xf6ln"), (b"ann", b"no colon"), (b"ann", b"\xff: 1")]
        odd += [(wide.encode(), b"a: b"), (b"jos\xe9", b"a: b")]
        self.broker.send_raw((key, header, ONE) for key, header in odd)
        self.broker.send_raw([(b"ann", b"Order Number: 8", ONE)] * 2_000)
        self.broker.produce(deposits(1))
        orders.expect_balance("ann", 2_005)
        self.assertEqual((orders.balance(wide), orders.source()["dead_letters"]), (1, 1))
        self.assertIn("not UTF-8", orders.cli("sources", "dead-letters", "deposits"))

    def test_only_reserved_characters_of_a_key_are_encoded(self) -> None:
        keys = {"x%41": "x%41", "josé": "josé", "50%": "50%", "a%2Eb": "a.b", "a%252Eb": "a%2Eb", "%2A%20%3E": "* >"}
        self.broker.produce((subject, ONE) for subject in keys)
        orders = self.orders()
        for key in keys.values():
            orders.expect_balance(key, 1)
        self.assertEqual({it.key for it in itertools.islice(self.broker.events(), len(keys))}, set(keys))

    def test_reset_after_a_purge_publishes_again_and_mirrors_receive_it(self) -> None:
        self.broker.mirror("copy", "account-events")
        self.broker.create("merged", subjects=None, sources=[StreamSource("account-events")])
        self.broker.produce(deposits(*[1] * 50))
        orders, count = self.orders(), lambda name: self.broker.state(name).messages
        until("all have the events", lambda: [count(it) for it in ["account-events", "copy", "merged"]] == [50] * 3)
        ids = lambda: [it.event.get_id() for it in itertools.islice(self.broker.events(), 50)]
        before = ids()
        self.broker.call(lambda it: it.purge_stream("account-events"))
        orders.cli("projections", "reset", "account-events", "--yes")
        self.assertEqual(ids(), before)

    def test_limits_of_the_server_stop_nothing(self) -> None:
        small = self.other_server(jetstream="limits { max_request_batch: 10 }")
        small.produce(deposits(*[1] * 100))
        (orders := self.enterContext(Orders(["--nats", small.address]))).expect_balance("ann", 100)
        self.assertNotIn("consumer has failed", orders.log())

        self.recreate("deposits", max_consumers=1)
        self.broker.produce(deposits(1, 1))
        (first := self.orders()).expect_balance("ann", 2)
        until("it has a consumer", lambda: self.broker.state("deposits").consumer_count == 1)
        second = self.orders()
        self.broker.produce(deposits(1))
        second.expect_balance("ann", 3)
        second.kill(0)
        first.cli("sources", "pause", "deposits")
        until("the consumer is deleted", lambda: self.broker.state("deposits").consumer_count == 0, 10)

    def test_least_rights_suffice_and_each_missing_one_is_named(self) -> None:
        server = self.other_server()
        server.produce(deposits(1, 2))
        api = lambda *operations: [f"$JS.API.{it}" for it in operations]
        info, get = api("STREAM.INFO.deposits", "STREAM.MSG.GET.deposits")
        consumer = api("CONSUMER.CREATE.deposits", "CONSUMER.MSG.NEXT.deposits.*", "CONSUMER.DELETE.deposits.*")
        config = (file := server.dir / "0.conf").read_text()

        def allow(publish: list[str], subscribe: str = "_INBOX.>") -> None:
            rights = json.dumps({"publish": ["none", *publish], "subscribe": subscribe})
            users = f"{{ user: least, password: '{PASSWORD}', permissions: {rights} }}, {{ user: test, password: test }}"
            with server.stopped():
                file.write_text(f"{config}\nauthorization {{ users: [{users}] }}\nno_auth_user: test")

        allow([info], "none")
        orders = self.enterContext(Orders(["--nats", server.address], nats_username="least", nats_password=PASSWORD))
        orders.expect_error("allow subscribing to _INBOX.>")
        allow([])
        orders.expect_error(f"allow publishing to {info}")
        allow([info, *consumer])
        orders.expect_error(f"allow publishing to {get}")
        allow([info, get])
        orders.expect_balance("ann", 3)
        until("the publisher names its right", lambda: "allow publishing to account-events.>" in orders.log())
        with orders.stopped():
            allow([info, get, *consumer, "account-events.>"])
            (server.dir / "0.log").write_text("")
        server.produce(deposits(4))
        orders.expect_balance("ann", 7)
        self.assertEqual([it.event.get_data()["cents"] for it in itertools.islice(server.events(), 3)], [1, 2, 4])
        until("it has a consumer", lambda: server.state("deposits").consumer_count == 1)
        orders.cli("sources", "pause", "deposits")
        until("the consumer is deleted", lambda: server.state("deposits").consumer_count == 0, 10)
        self.assertNotIn("Violation", server.log())

    def test_leaf_reaches_the_streams_of_another_domain(self) -> None:
        [port] = free_ports(1)
        hub = self.other_server(more=f'leafnodes {{ listen: "{HOST}:{port}" }}', jetstream="domain: hub")
        remote = f'server_name: leaf, leafnodes {{ remotes: [{{ url: "nats://{HOST}:{port}" }}] }}'
        leaf = self.enterContext(self.server(more=remote, jetstream="domain: leaf"))
        hub.produce(deposits(5))
        self.enterContext(Orders(["--nats", leaf.address], nats_domain="typo")).expect_error("nats.domain")
        self.enterContext(Orders(["--nats", leaf.address], nats_domain="hub")).expect_balance("ann", 5)
        self.assertEqual(next(hub.events()).event.get_data(), {"cents": 5})

    def test_filtered_mirror_skips_offsets_without_stopping(self) -> None:
        self.broker.delete("deposits")
        self.broker.create("all", subjects=["deposits.>"])
        self.addCleanup(self.broker.delete, "all")
        self.broker.mirror("deposits", "all", "deposits.ann", max_age=8)
        orders = self.orders()
        until("the partition is found", lambda: orders.source()["partitions"])
        for total in [1, 2]:
            self.broker.produce(deposits(1, 1, 1, 1, 1, customer="bob"))
            self.broker.produce(deposits(1))
            orders.expect_balance("ann", total)
            until("the record has expired", lambda: self.broker.state("deposits").messages == 0)
        self.assertEqual(orders.balance("bob"), 0)

    def test_stream_with_another_creation_time_continues_after_its_records_expired(self) -> None:
        self.broker.produce(deposits(1, 1))
        (orders := self.orders()).expect_balance("ann", 2)
        with orders.stopped():
            self.recreate("deposits")
            self.broker.produce(deposits(8, 8))
            self.broker.expire(2)
        self.broker.produce(deposits(1))
        orders.expect_balance("ann", 3)

    def test_server_that_loses_writes_stops_the_source(self) -> None:
        self.broker.produce(deposits(1, 1))
        [block] = self.broker.dir.glob("0/jetstream/*/streams/deposits/msgs/*.blk")
        (orders := self.orders()).expect_balance("ann", 2)
        synced = block.stat().st_size
        self.broker.produce(deposits(1, 1))
        orders.expect_balance("ann", 4)
        with orders.frozen():
            # The server syncs every two minutes, so a power failure takes the end of this file.
            with self.broker.stopped():
                os.truncate(block, synced)
            self.broker.produce(deposits(*[10] * 5))
        orders.expect_error("has lost records")
        self.assertEqual(orders.balance("ann"), 4)
        orders.cli("sources", "seek", "deposits", "--partition", "0", "--to", "3", "--yes")
        orders.expect_balance("ann", 54)


class DebianNatsTests(NatsTests):
    server = DebianNats
