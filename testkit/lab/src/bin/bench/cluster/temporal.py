"""Runs three-step workflows on Temporal. Arguments: the address, the callers and the seconds."""

import asyncio
import sys
import time
import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

WARM_UP_SECONDS = 3
POLLERS = 16


@activity.defn
async def count() -> int:
    return 0


@workflow.defn
class ThreeSteps:
    @workflow.run
    async def run(self) -> int:
        limit = timedelta(seconds=30)
        steps = [await workflow.execute_activity(count, start_to_close_timeout=limit) for _ in "123"]
        return sum(steps)


async def main(address: str, callers: int, seconds: float) -> None:
    client = await Client.connect(address)
    queue = str(uuid.uuid4())
    completed = 0
    is_running = True

    async def call() -> None:
        nonlocal completed
        while is_running:
            await client.execute_workflow(ThreeSteps.run, id=str(uuid.uuid4()), task_queue=queue)
            completed += 1

    async with Worker(
        client,
        task_queue=queue,
        workflows=[ThreeSteps],
        activities=[count],
        workflow_runner=UnsandboxedWorkflowRunner(),
        max_concurrent_workflow_task_polls=POLLERS,
        max_concurrent_activity_task_polls=POLLERS,
    ):
        tasks = asyncio.gather(*(call() for _ in range(callers)))
        await asyncio.sleep(WARM_UP_SECONDS)
        before = completed
        cpu = time.process_time()
        await asyncio.sleep(seconds)
        print([(completed - before) / seconds, (time.process_time() - cpu) / seconds])
        is_running = False
        await tasks


asyncio.run(main(sys.argv[1], int(sys.argv[2]), float(sys.argv[3])))
