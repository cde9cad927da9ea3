"""Runs the `orders` example's tests with real brokers, or a benchmark. `run` in this directory starts it."""

import os
import subprocess
import sys
import unittest

from kafka_cases import KafkaTests as KafkaTests
from nats_cases import DebianNatsTests as DebianNatsTests
from nats_cases import NatsTests as NatsTests
from processes import BINARIES
from servers import Kafka, Nats


def bench(name: str, *arguments: str) -> int:
    with {"kafka": Kafka, "nats": Nats}[name]() as broker:
        for topic in ["bench-in", "bench-out"]:
            broker.create(topic, 6)
        variable = {"kafka": "DURACTOR_KAFKA_SERVERS", "nats": "DURACTOR_NATS_URL"}[name]
        return subprocess.call([BINARIES / "bench", "broker", *arguments], env=os.environ | {variable: broker.address})


if sys.argv[1:2] == ["bench"]:
    sys.exit(bench(*sys.argv[2:]))
unittest.main(verbosity=2, warnings="ignore")
