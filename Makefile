PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
C_SOURCES := $(shell find node/native/src -name '*.[ch]')
PACKAGE_LINKS := build/typing/pyredis_cluster

# setuptools leaves out what doesn't compile. With a compiler and Python's headers, that is an error here.
PYTHON_HEADER := import sysconfig; print(sysconfig.get_path('include') + '/Python.h')
CHECK_EXTENSION := from pyredis_cluster.node.native import binding; binding.native or exit(binding.describe_extension())

# Each node is a process of its own, which would compile the package anew.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: cluster stop redis-8 test test-long check sanitize bench profile soak simulate measure pythons release clean

$(BIN)/.installed: pyproject.toml node/version.py $(C_SOURCES)
	$(PYTHON) -m venv $(VENV)
	$(BIN)/pip install --quiet --disable-pip-version-check -e '.[dev]'
	@! command -v cc >/dev/null || ! test -e "$$($(BIN)/python -c "$(PYTHON_HEADER)")" || \
		$(BIN)/python -c "$(CHECK_EXTENSION)"
	touch $@

# redis-server 8 as conda-forge builds it. A few tests compare ours with it; without it they are skipped.
redis-8: build/redis-8/bin/redis-server

build/redis-8/bin/redis-server:
	micromamba create --yes --quiet --prefix build/redis-8 --channel conda-forge 'redis-server=8'

# mypy sees the four folders as one package only through this tree of links.
$(PACKAGE_LINKS): $(wildcard cluster/*)
	rm -rf $@
	mkdir -p $@
	for each in cluster/*; do ln -s ../../../$$each $@/; done
	for folder in node gossip client; do ln -s ../../../$$folder $@/$$folder; done

# The second time it starts the nodes that don't run.
cluster: $(BIN)/.installed
	$(BIN)/pyredis-cluster $$(test -e .pyredis-cluster/cluster.json && echo start || echo create)

stop: $(BIN)/.installed
	$(BIN)/pyredis-cluster stop

check: $(BIN)/.installed $(PACKAGE_LINKS)
	$(BIN)/ruff check .
	@$(BIN)/clang-format --dry-run -Werror $(C_SOURCES)
	$(BIN)/mypy
	$(BIN)/mypy tests/client/typed_program.py
	$(BIN)/pytest tests/style

# More workers than two cores can keep busy, because many tests wait for the nodes' timeouts.
test: $(BIN)/.installed
	$(BIN)/pytest --numprocesses 3 --dist loadfile

# What is left out of `test`, which has to be done in 10 minutes.
test-long: $(BIN)/.installed
	$(BIN)/pytest --numprocesses 2 --dist loadfile -m long

# SECTIONS="memory stalls" runs these only; ARGS=--quick gives the order of magnitude.
bench: $(BIN)/.installed
	$(BIN)/python -m pyredis_cluster.bench --output docs $(addprefix --section ,$(SECTIONS)) $(ARGS)

# ARGS="--tests get,set --cprofile" shows the functions of these two.
profile: $(BIN)/.installed
	$(BIN)/python -m pyredis_cluster.bench.profile $(ARGS)

# So many clusters under all faults in virtual time; each chunk adds a line to build/soak.txt.
SEEDS ?= 10000
MINUTES ?= 10
JOBS ?= 2
FIRST ?= 1

COMPILED := build/compiled

# What runs the compiled sources: any Python of the version that compiled them. One that was itself built with PGO and LTO,
# as distributions' are and pyenv's are not, takes a sixth less time: COMPILED_PYTHON=/usr/bin/python3
COMPILED_PYTHON ?= $(BIN)/python
RUN_COMPILED = PYTHONPATH=$(COMPILED):$$(echo $(VENV)/lib/python*/site-packages) $(COMPILED_PYTHON)

soak: $(BIN)/.installed $(COMPILED)/.built
	$(RUN_COMPILED) -m pyredis_cluster.gossip.simulation.soak \
		--first $(FIRST) --seeds $(SEEDS) --minutes $(MINUTES) --jobs $(JOBS)

# One cluster, as `python -m` does it without the compiled sources; ARGS="--nodes 50 --seed 7 --minutes 10 --faults all".
simulate: $(BIN)/.installed $(COMPILED)/.built
	$(RUN_COMPILED) -m pyredis_cluster.gossip.simulation $(ARGS)

# All of docs/failure-detection.*, as `python -m` does it without the compiled sources; ARGS="--sizes 6 30".
measure: $(BIN)/.installed $(COMPILED)/.built
	$(RUN_COMPILED) -m pyredis_cluster.gossip.simulation.measure docs $(ARGS)

# The same sources compiled by mypyc, which comes with mypy: the same traces in a fraction of the time. Twice: what the C
# compiler learns from a few runs in between saves another tenth to fifth. Nobody replaces functions of the result, so they
# can be inlined. Not with -march=native: it fuses a multiplication with an addition, which rounds once instead of twice,
# and the traces differ.
COMPILE = cd $(COMPILED) && MYPYC_OPT_LEVEL=3 MYPYC_DEBUG_LEVEL=0 \
	CFLAGS="$(1) -fno-semantic-interposition -fvisibility=hidden -fno-plt -fno-stack-protector" \
	../../$(BIN)/mypyc --strict-bytes --ignore-missing-imports \
	$$(find pyredis_cluster/gossip -name '*.py' | \
	grep -v -e soak.py -e __main__.py) > mypyc.log

$(COMPILED)/.built: $(wildcard gossip/*.py gossip/*/*.py gossip/*/*/*.py)
	rm -rf $(COMPILED)
	mkdir -p $(COMPILED)/pyredis_cluster
	touch $(COMPILED)/.begun $(COMPILED)/pyredis_cluster/__init__.py
	cp -r gossip $(COMPILED)/pyredis_cluster/
	$(call COMPILE,-fprofile-generate)
	for nodes in 2 4 6 9 50; do \
		$(RUN_COMPILED) -m pyredis_cluster.gossip.simulation --seed $$nodes --nodes $$nodes --minutes 3 --faults all; \
	done
	find $(COMPILED) -name "*.o" -delete -o -name "*.so" -delete
	$(call COMPILE,-fprofile-use -fprofile-correction -Wno-missing-profile)
	touch -r $(COMPILED)/.begun $@  # what was edited meanwhile is not in it

SANITIZED := build/sanitized
SANITIZERS := -fsanitize=address,undefined -fno-sanitize-recover=undefined -fno-omit-frame-pointer -g
REQUESTS ?= 200000

# Test the C extension under AddressSanitizer and UndefinedBehaviorSanitizer. TESTS=tests takes about two hours.
# Half of the random requests use the node's own allocator, which poisons unused memory. The other half and the tests use
# malloc, whose quarantine catches more use-after-free bugs.
TESTS ?= tests/node/native
RUN_SANITIZED = PYTHONPATH=$(CURDIR)/$(SANITIZED) ASAN_OPTIONS=detect_leaks=0 \
	LD_PRELOAD="$$(gcc -print-file-name=libasan.so) $$(gcc -print-file-name=libubsan.so)" $(BIN)/python -m
sanitize: $(BIN)/.installed $(SANITIZED)/.built
	$(RUN_SANITIZED) tests.chaos.fuzz --requests $$(($(REQUESTS) / 2))
	PYTHONMALLOC=malloc $(RUN_SANITIZED) tests.chaos.fuzz --requests $$(($(REQUESTS) / 2))
	PYTHONMALLOC=malloc $(RUN_SANITIZED) pytest --numprocesses 2 --dist loadfile --timeout 600 \
		--ignore tests/node/native/test_binding.py -k "not copies_next_to_nothing" \
		$(TESTS) tests/node/native/test_allocator.py

$(SANITIZED)/.built: $(C_SOURCES)
	rm -rf $(SANITIZED)
	mkdir -p $(SANITIZED)/source
	cp -r pyproject.toml MANIFEST.in README.md LICENSE cluster node gossip client $(SANITIZED)/source/
	rm -f $(SANITIZED)/source/node/native/*.so  # or the installed one could be taken for what is built here
	CFLAGS="$(SANITIZERS)" LDFLAGS="$(SANITIZERS)" $(BIN)/pip install --quiet --disable-pip-version-check --no-deps \
		--target $(SANITIZED) $(SANITIZED)/source
	nm -D $(SANITIZED)/pyredis_cluster/node/native/*.so | grep -q asan
	touch $@

# A source distribution and wheels in dist/, each wheel tried in a new environment without a compiler.
# PYTHONS="3.12 3.13" makes those only; STEP=check tries what is in dist/ already.
PYTHONS ?= 3.11 3.12 3.13 3.14
release: $(BIN)/.release-tools
	$(BIN)/python deploy/release.py --pythons $(PYTHONS) $(STEP)

$(BIN)/.release-tools: $(BIN)/.installed
	$(BIN)/pip install --quiet --disable-pip-version-check 'auditwheel>=6' build patchelf twine ziglang
	touch $@

# The Pythons that `release` needs, from conda-forge, for who has them neither by uv nor by pyenv.
pythons: $(foreach version,$(PYTHONS),build/pythons/$(version)/bin/python)

build/pythons/%/bin/python:
	micromamba create --yes --quiet --prefix build/pythons/$* --channel conda-forge 'python=$*' pip

clean:
	rm -rf build dist $(VENV) *.egg-info node/native/*.so
