"""Which errors of a node `apply` takes as final."""

import pytest
from pyredis_cluster.apply.store import _explaining_rejection
from pyredis_cluster.errors import NodeRefused, PlanError
from pyredis_cluster.node.commands.server.catalog import _UNFINISHED


@pytest.mark.parametrize(
    ("reply", "raised"), [("ERR the nodes may never agree again", PlanError), (str(_UNFINISHED), NodeRefused)]
)
def test_code_decides_whether_a_rejection_is_final(reply: str, raised: type[Exception]) -> None:
    with pytest.raises(raised), _explaining_rejection({}):
        raise NodeRefused("node", "the change", reply)
