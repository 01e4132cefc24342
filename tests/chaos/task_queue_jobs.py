"""The jobs that the workers of task_queues.py run. QUEUE_URL is the broker, and QUEUE_DONE lists finished jobs."""

import os
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar

import dramatiq
from arq.connections import RedisSettings
from celery import Celery
from channels.worker import Worker
from channels_redis.core import RedisChannelLayer
from dramatiq.brokers.redis import RedisBroker
from huey import RedisHuey

URL = os.environ.get("QUEUE_URL", "redis://127.0.0.1:6379/1")
CHANNEL = "work"

celery_application = Celery(broker=URL)
huey = RedisHuey(url=URL)
dramatiq.set_broker(RedisBroker(url=URL))
channel_layer = RedisChannelLayer(hosts=[URL])


def note(number: int) -> None:
    """Record a finished job in a file, which a failover cannot affect."""
    with open(os.environ["QUEUE_DONE"], "a") as done:
        done.write(f"{number}\n")


@celery_application.task(acks_late=True)
def celery_note(number: int) -> None:
    note(number)


@huey.task(retries=3)
def huey_note(number: int) -> None:
    note(number)


@dramatiq.actor(max_retries=3, min_backoff=100)
def dramatiq_note(number: int) -> None:
    note(number)


async def arq_note(context: dict[str, Any], number: int) -> None:
    note(number)


class ArqWorker:
    """The settings for arq's worker."""

    functions: ClassVar = [arq_note]
    job_timeout = 5  # a job that may have started is retried after this plus 10 s
    redis_settings = RedisSettings.from_dsn(URL)


async def _application(scope: object, receive: Callable[[], Awaitable[dict[str, int]]], send: object) -> None:
    while True:
        note((await receive())["number"])


if __name__ == "__main__":  # the equivalent of `manage.py runworker work`, without Django's settings
    Worker(_application, [CHANNEL], channel_layer).run()
