"""Differential test: a client must not be able to tell the gateway from a standalone server.

`scenarios` generates what the clients and the operator do, from the commands in `grammar`. `runner` plays a scenario
against the processes in `deployment`, and `differences` decides which replies may differ. For a long run:

    python -m tests.node.cluster.gateway.differential --minutes 30 [--seed N]
"""
