"""The package's exports and what importing it loads."""

import inspect
import subprocess
import sys
from dataclasses import fields
from importlib.metadata import version
from types import BuiltinFunctionType, FunctionType, ModuleType

import pyredis_cluster
import pytest
from pyredis_cluster import modules, recipes, testing
from pyredis_cluster.client.transport.options import ClientOptions, ClientSettings


@pytest.mark.parametrize("name", pyredis_cluster.__all__)
def test_every_public_name_can_be_imported(name: str) -> None:
    assert getattr(pyredis_cluster, name) is not None


def test_version_matches_the_installed_distribution() -> None:
    assert pyredis_cluster.__version__ == version("pyredis-cluster")


@pytest.mark.parametrize("package", [pyredis_cluster, recipes, testing, modules])
def test_public_classes_and_their_own_methods_have_docstrings(package: ModuleType) -> None:
    for cls in (getattr(package, name) for name in package.__all__ if name != "__version__"):
        assert cls.__doc__, cls
        for base in (base for base in getattr(cls, "__mro__", ()) if base.__module__.startswith("pyredis_cluster")):
            for name, member in vars(base).items():
                if not name.startswith("_") and isinstance(member, FunctionType | property | classmethod):
                    is_overridden_in_c = isinstance(getattr(member, "__func__", None), BuiltinFunctionType)
                    assert member.__doc__ or is_overridden_in_c, f"{base.__name__}.{name}"


@pytest.mark.parametrize("package", [pyredis_cluster, recipes, testing, modules])
def test_public_signatures_can_be_inspected(package: ModuleType) -> None:
    for each in (getattr(package, name) for name in package.__all__):
        for _, member in inspect.getmembers_static(each) if isinstance(each, type) else [("", each)]:
            if isinstance(member, FunctionType):
                inspect.signature(member)  # Evaluates the annotations.


def test_an_unknown_name_is_an_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no_such_name"):
        _ = pyredis_cluster.no_such_name


@pytest.mark.system
def test_importing_the_package_loads_no_dependency() -> None:
    code = "import sys, pyredis_cluster; print(*{'trio', 'hiredis', 'click', 'redis'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == ""


@pytest.mark.system
def test_blocking_client_does_not_import_trio() -> None:
    code = "import sys; from pyredis_cluster import ClusterClient; print('trio' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == "False"


@pytest.mark.system
def test_nodes_cli_and_plugin_do_not_import_redis_py() -> None:
    """Importing redis-py takes longer than starting a node, and costs 14 MB."""
    names = "cli.commands.main node.main node.server local.fork_server testing.plugin testing.cluster"
    modules = ", ".join(f"pyredis_cluster.{name}" for name in names.split())
    code = f"import sys, {modules}; print('redis' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == "False"


def test_type_checkers_know_every_option() -> None:
    names = {option.name for option in fields(ClientOptions) if option.init}
    assert set(ClientSettings.__annotations__) == names
