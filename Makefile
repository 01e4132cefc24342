PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/pip install --quiet --disable-pip-version-check
C_SOURCES := $(shell find node/native/src -name '*.[ch]')
BUILD_INPUTS := pyproject.toml node/version.py $(C_SOURCES)
PACKAGE_LINKS := build/typing/pyredis_cluster
FAST_TESTS := $(addprefix tests/gossip/,detection failover membership) tests/client/protocol \
	$(addprefix tests/node/,commands config execution/acl execution/dispatch execution/pubsub protocol/arguments storage/codecs) \
	--ignore tests/node/commands/string/test_lcs.py
# Three workers on two cores, where many tests wait for timeouts.
WORKERS := 3
PYTEST = $(BIN)/pytest --numprocesses $(WORKERS) --dist loadfile

# Without cached bytecode, every node process would compile the package again.
unexport PYTHONDONTWRITEBYTECODE
# Use no package from outside the virtual environment.
unexport PYTHONPATH

.PHONY: help cluster stop test test-fast test-system test-interop test-long coverage check format sanitize fuzz docs
.PHONY: redis-8 valkey-9 old-releases seaweedfs kubernetes lock bench pictures alerts profile soak simulate simulate-coverage mutants simulate-cores measure release pythons clean

help: ## List these targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "%-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

cluster: $(BIN)/.runtime ## Create a local cluster, or start its stopped nodes
	$(BIN)/pyredis-cluster $$(test -e .pyredis-cluster/cluster.json && echo start || echo create)

stop: $(BIN)/.runtime ## Stop the local cluster
	$(BIN)/pyredis-cluster stop

test: $(BIN)/.test ## Run the in-process tests and a few real clusters (4 to 15 minutes on two cores)
	$(PYTEST) --tier default $(ARGS)

test test-fast test-long: WORKERS := 2

test-fast: $(BIN)/.test ## Run only the unit tests of `test` (under a minute)
	$(PYTEST) --tier default $(FAST_TESTS) $(ARGS)

test-system: $(BIN)/.test ## Run the other tests that need only Python, with real processes
	$(PYTEST) --tier system $(ARGS)

test-interop: $(BIN)/.interop ## Run the tests that need Redis, a browser, other programs or frameworks
	$(PYTEST) --tier interop $(ARGS)

test-long: $(BIN)/.interop $(BIN)/.lint $(PACKAGE_LINKS) ## Run the tests that are too slow for CI, and exhaustive variants
	$(BIN)/mypy tests/client/typed_program.py tests/client/recipes/typed_program.py
	$(PYTEST) --tier long $(ARGS)

coverage: $(BIN)/.test ## Report the line coverage of the unit tests, in pure Python
	PYREDIS_NO_SPEEDUPS=1 $(MAKE) test-fast ARGS="--cov --cov-report=term --cov-report=html"

check: $(BIN)/.lint $(PACKAGE_LINKS) ## Check formatting, lint, types and import layers
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	@$(BIN)/clang-format --dry-run -Werror $(C_SOURCES)
	$(BIN)/mypy
	PYTHONPATH=$(dir $(PACKAGE_LINKS)) $(BIN)/lint-imports --no-cache --no-logo
	$(BIN)/pytest tests/style -m 'not requires'

format: $(BIN)/.lint ## Format the Python and C sources
	$(BIN)/ruff format .
	@$(BIN)/clang-format -i $(C_SOURCES)

sanitize: $(BIN)/.test ## Test the C extension under ASan and UBSan [TESTS=, REQUESTS=]
	scripts/sanitize $(or $(REQUESTS),200000) $(or $(TESTS),tests/node/native)

fuzz: $(BIN)/.fuzz ## Run the coverage-guided fuzzers under ASan and UBSan. Needs clang. [TARGETS="rdb aof", MINUTES=20]
	scripts/fuzz $(or $(MINUTES),20) $(or $(TARGETS),resp rdb restore aof lua)

docs: $(BIN)/.docs $(PACKAGE_LINKS) ## Build the documentation into build/site
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

redis-8: build/redis-8/bin/redis-server ## Install Redis 8 from conda-forge, for the tests that compare with it

old-releases: build/old-releases/.installed ## Install the releases with and without the bugs that the fault sweep must find

valkey-9: build/valkey-9/bin/valkey-server ## Install Valkey 9 from conda-forge, for its fuzzer, `bench` and some long tests

seaweedfs: build/seaweedfs/bin/weed ## Install SeaweedFS from conda-forge, for the tests of backups in S3

kubernetes: build/kubernetes/bin/helm ## Install Helm and Kubernetes's control plane from conda-forge, for the tests of the chart

lock: ## Update the pinned development dependencies in constraints.txt
	scripts/lock $(PYTHON)

bench: $(BIN)/.bench valkey-9 build/traffic/.recorded build/newest/.installed ## Regenerate docs/reference/benchmarks.md, or print a part [ARGS="--section memory"]
	$(BIN)/python -m tests.bench --redis build/redis-8/bin/redis-server --traffic build/traffic --python build/newest/bin/python \
		--valkey build/valkey-9/bin/valkey-server $(or $(ARGS),--output docs/reference/benchmarks.md)

.PHONY: endurance
endurance: $(BIN)/.runtime ## Run mixed traffic for two hours, and fail if a resource keeps growing [ARGS="--minutes 30 --rate 500"]
	$(BIN)/python -m tests.bench.endurance.record build/endurance.jsonl $(ARGS)
	$(BIN)/python -m tests.bench.endurance.plot build/endurance.jsonl docs/reference/endurance.md

pictures: $(BIN)/.interop ## Regenerate the pictures of `status` and the dashboard
	$(BIN)/python scripts/take_pictures.py

alerts: $(BIN)/.test ## Regenerate the Prometheus alert rules
	$(BIN)/python scripts/alert_rules.py > deploy/prometheus/alerts.yml

profile: $(BIN)/.runtime ## Profile a node [ARGS="--tests get,set --cprofile"]
	$(BIN)/python -m tests.bench.profile $(ARGS)

# Without -P, the sources in the working directory would hide the compiled simulator.
RUN_SIMULATOR := PYTHONPATH=build/compiled $(BIN)/python -P -m tests.simulator

SIMULATE_NODES = -m tests.simulator.nodes $(or $(SEEDS),0-99) --jobs $(or $(JOBS),2) $(ARGS)

simulate: $(BIN)/.test ## Run whole nodes under random faults in virtual time [SEEDS=0-99, JOBS=, ARGS=]
	$(BIN)/python $(SIMULATE_NODES)

simulate-coverage: export COVERAGE_RCFILE = tests/simulator/nodes/coverage.ini
simulate-coverage: $(BIN)/.test ## List the lines that `simulate` does not reach [SEEDS=0-99]
	$(BIN)/coverage erase
	$(BIN)/python -m coverage run $(SIMULATE_NODES)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report

mutants: $(BIN)/.test ## Count the random edits of the product that `simulate` notices [MUTANTS=0-99, JOBS=, ARGS=]
	$(BIN)/python -m tests.simulator.nodes.mutants $(or $(MUTANTS),0-99) --jobs $(or $(JOBS),2) $(ARGS)

simulate-cores: build/compiled/.built ## Simulate the cluster cores of one cluster [ARGS="--nodes 50 --seed 7 --faults all"]
	$(RUN_SIMULATOR) $(ARGS)

soak: build/compiled/.built ## Simulate many clusters [FIRST=, SEEDS=, MINUTES=, JOBS=, DURABILITY=sync]
	$(RUN_SIMULATOR).soak --first $(or $(FIRST),1) --seeds $(or $(SEEDS),10000) \
		--minutes $(or $(MINUTES),10) --jobs $(or $(JOBS),2) --durability $(or $(DURABILITY),async)

measure: build/compiled/.built ## Regenerate docs/reference/failure-detection.md [ARGS="--sizes 6 30"]
	$(RUN_SIMULATOR).measure docs/reference $(ARGS)

PYTHONS ?= 3.14 3.15

release: $(BIN)/.test ## Build and test the wheels and the sdist in dist/ [PYTHONS=3.15, STEP=check]
	$(PIP) 'auditwheel>=6' build patchelf twine ziglang
	$(BIN)/python deploy/release.py $(STEP) --pythons $(PYTHONS)

pythons: $(PYTHONS:%=build/pythons/%/bin/python) ## Install the Pythons for `release` from conda-forge

clean: ## Delete all build products and the virtual environment
	rm -rf build dist $(VENV) *.egg-info node/native/*.so

# An interrupted attempt, or one without python3-venv, leaves bin/python but no working pip.
$(BIN)/pip:
	@$(PYTHON) -c 'import sys; sys.version_info >= (3, 14) or sys.exit( \
		"Python %d.%d is too old. Choose 3.14 or later, as in: make test PYTHON=python3.15" % sys.version_info[:2])'
	@rm -rf $(VENV)/lib/*/site-packages/pip-*.dist-info
	$(PYTHON) -m venv $(VENV)

$(BIN)/.runtime: $(BUILD_INPUTS) constraints.txt | $(BIN)/pip
	$(PIP) --constraint constraints.txt -e '.[all]'
	$(BIN)/python scripts/check_extension.py
	pwd -P > $@

# A virtual environment holds absolute paths, so a checkout that was renamed or copied needs a new one.
ifeq ($(shell test -s $(BIN)/.runtime && IFS= read -r origin < $(BIN)/.runtime && test "$$origin" != "$$(pwd -P)" && echo moved),moved)
.PHONY: remove-venv
$(BIN)/pip $(BIN)/.runtime: remove-venv
remove-venv:
	rm -rf $(VENV)
endif

$(addprefix $(BIN)/.,test interop lint docs fuzz bench): $(BIN)/.%: $(BIN)/.runtime
	$(PIP) --constraint constraints.txt --group $*
	$(if $(filter interop,$*),$(PIP) --no-deps --group bullmq)
	touch $@

# Static tools see the four top-level folders as one package only through these links.
$(PACKAGE_LINKS): $(wildcard cluster/*)
	rm -rf $@ && mkdir -p $@
	for each in cluster/* node gossip client; do ln -s ../../../$$each $@/; done

build/compiled/.built: $(BIN)/.lint $(shell find gossip tests/simulator -name '*.py' ! -path '*/nodes/*')
	scripts/compile-simulator

build/traffic/.recorded: scripts/record_traffic.py | build/redis-8/bin/redis-server
	$(PYTHON) -m venv build/traffic/venv
	build/traffic/venv/bin/pip install --quiet bullmq==3.4.4 celery==5.7.0 django==6.1.4 hiredis packaging rq==3.1.0
	build/traffic/venv/bin/python $< build/redis-8/bin/redis-server build/traffic
	touch $@

build/newest/.installed: $(BUILD_INPUTS) constraints.txt | build/pythons/$(lastword $(PYTHONS))/bin/python
	$| -m venv $(@D)
	$(@D)/bin/pip install --quiet --constraint constraints.txt -e '.[all]'
	touch $@

build/old-releases/.installed: | $(BIN)/.runtime
	$(PIP) --target $(@D)/fastapi 'fastapi==0.115.*'
	for each in redis==4.5.1 redis==4.5.5 rq==1.11.1 fastapi-limiter==0.1.5 fastapi-limiter==0.1.6 async-timeout pytest-asyncio; do \
		$(PIP) --no-deps --target $(@D)/$$each $$each || exit; done
	touch $@

build/redis-8/bin/redis-server:
	micromamba create --yes --quiet --prefix build/redis-8 --channel conda-forge 'redis-server=8'

build/valkey-9/bin/valkey-server:
	micromamba create --yes --quiet --prefix build/valkey-9 --channel conda-forge 'valkey-server=9'

build/seaweedfs/bin/weed:
	micromamba create --yes --quiet --prefix "$$PWD/build/seaweedfs" --channel conda-forge 'seaweedfs=4.18'

build/kubernetes/bin/helm:
	micromamba create --yes --quiet --prefix "$$PWD/build/kubernetes" --channel conda-forge \
		'kubernetes-server=1.34' 'kubernetes-helm=4.2' etcd

build/pythons/%/bin/python:
	micromamba create --yes --quiet --prefix "$$PWD/build/pythons/$*" --channel conda-forge 'python=$*.*=*_cp$(subst .,,$*)' pip
