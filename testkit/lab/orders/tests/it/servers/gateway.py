"""Places and watches an order with the generated package `orders_client`.

The arguments are the order's ID and each node's URL. The script prints "watching", and continues
when its input is closed. The test kills the order's node in between.
"""

import itertools
import json
import queue
import sys
import threading
import time

import httpx
from orders_client import Client, models
from orders_client.api.order import order_add_line, order_get_events, order_pay, order_place

KEY, *URLS = sys.argv[1:]


def clients():
    """Returns a client of each node in turn, without end."""
    return itertools.cycle([Client(url, httpx_args={"trust_env": False}) for url in URLS])


def call(nodes, operation, **arguments):
    """Sends a request until a node executes it."""
    for client in nodes:
        try:
            result = operation.sync(KEY, client=client, **arguments)
        except httpx.TransportError:
            continue
        if not isinstance(result, models.Problem):
            return result
        assert result.retryable, result
        time.sleep(0.1)


def watch(events):
    """Reads one event per request, because the generated code waits for the end of a response."""
    nodes = clients()
    position = {}
    while True:
        for line in call(nodes, order_get_events, limit=1, **position).splitlines():
            field, _, value = line.partition(": ")
            if field == "id":
                position = {"last_event_id": value}
            elif field == "data":
                events.put(models.OrderEventMessage.from_dict(json.loads(value)))


events = queue.Queue()
threading.Thread(target=watch, args=[events], daemon=True).start()
nodes = clients()
tea = models.Line(sku="tea", quantity=2, unit_cents=150)
place = models.OrderPlace(customer="ada", lines=[tea])
placed = call(nodes, order_place, body=place, idempotency_key="place")
assert placed.ok.status == "open", placed
seen = [events.get(timeout=60) for _ in range(2)]
print("watching")
sys.stdin.read()

assert call(nodes, order_place, body=place, idempotency_key="place") == placed
add = models.OrderAddLine(line=models.Line(sku="jam", quantity=1, unit_cents=200))
call(nodes, order_add_line, body=add, idempotency_key="add")
paid = call(nodes, order_pay, body=models.OrderPay(amount_cents=500), idempotency_key="pay")
assert paid.ok.status == "paid", paid
seen += [events.get(timeout=60) for _ in range(2)]
print("events:", ", ".join(f"{it.seq} {next(iter(it.event.to_dict()))}" for it in seen))
