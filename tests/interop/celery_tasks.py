"""The Celery application whose worker test_message_packages.py starts."""

import os

from celery import Celery

application = Celery(broker=os.environ.get("BROKER"), backend=os.environ.get("BROKER"))


@application.task
def add(first: int, second: int) -> int:
    return first + second


@application.task
def total(numbers: list[int]) -> int:
    return sum(numbers)
