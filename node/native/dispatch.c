/* Command dispatch (node/dispatch/dispatcher.py): from parsed commands to replies in `client.out`.

   The fast path is a dict lookup, a few checks and a call to the command's Python handler. Commands that fail a check,
   and exceptions, go to the Python dispatcher. Writes are propagated by journal.c. */

#include "keys.h"

/* The state of one batch of commands. */
typedef struct {
    PyObject *dispatcher, *client, *keyspace, *journal, *out;
    PyObject *user, *commands; /* owned: the client's user, and that user's command table or NULL */
    const char *served; /* one flag per hash slot; NULL outside cluster mode */
    PyObject *timed;    /* borrowed: the command whose statistics are being accumulated, or NULL */
    Py_ssize_t counted; /* its completed calls */
    Py_ssize_t done;
    long long spent_ns; /* their total duration */
    long long began;    /* start of the current command, in nanoseconds */
    long long slow_ns;  /* latency and reply-size thresholds for the command logs */
    Py_ssize_t reply_max_bytes;
    PyObject *last_name, *last_command; /* borrowed: the result of the last lookup */
} Run;

bool native_takes(PyObject *command, Py_ssize_t count) {
    PyObject *subcommands = FIELD(command, command, subcommands);
    return subcommands != NULL && PyDict_CheckExact(subcommands) && PyDict_GET_SIZE(subcommands) == 0
        && count >= number(FIELD(command, command, args_min), PY_SSIZE_T_MAX)
        && count <= number(FIELD(command, command, args_max), -1);
}

/* Return the command (borrowed) if it can run immediately, or NULL if it needs the full admission checks. Never
   raises. */
static PyObject *ordinary(Run *run, PyObject *args) {
    PyObject *name = PyList_GET_ITEM(args, 0);
    PyObject *command;
    if (name == run->last_name) {
        command = run->last_command;
    } else {
        command = run->commands != NULL ? PyDict_GetItemWithError(run->commands, name) : NULL;
        if (!IS(command, command)) {
            PyErr_Clear();
            return NULL;
        }
    }
    if (!is_unguarded(FIELD(run->client, client, flags))) {
        return NULL;
    }
    Py_ssize_t check_mask = number(FIELD(command, command, check_mask), -1);
    PyObject *closed = FIELD(run->dispatcher, dispatcher, check_mask);
    if (!is_zero(closed) && (check_mask & number(closed, -1))) {
        return NULL;
    }
    if (!native_takes(command, PyList_GET_SIZE(args))) {
        return NULL;
    }
    if (run->served != NULL && (check_mask & constants.CHECK_KEYS)) {
        int slot = slot_of(command, args);
        if (slot < 0 || !run->served[slot]) {
            return NULL;
        }
    }
    if (!may_use_keys(run->user, command, args)) {
        return NULL;
    }
    run->last_name = name;
    run->last_command = command;
    return command;
}

/* Caches the value of an int that rarely changes, to avoid a cache miss. */
typedef struct {
    PyObject *number;
    Py_ssize_t value;
} Known;

static inline Py_ssize_t known_number(Known *known, PyObject *slot) {
    if (known->number != slot) {
        known->value = number(slot, PY_SSIZE_T_MAX);
        store(&known->number, Py_XNewRef(slot));
    }
    return known->value;
}

static void read_limits(Run *run) {
    static Known slow_ns, reply_max_bytes;
    run->slow_ns = known_number(&slow_ns, FIELD(run->dispatcher, dispatcher, slow_ns));
    run->reply_max_bytes = known_number(&reply_max_bytes, FIELD(run->dispatcher, dispatcher, reply_max_bytes));
}

/* Add the accumulated statistics to the previous command, and start accumulating for `command`. */
static int change_timed(Run *run, PyObject *command) {
    PyObject *before = run->timed;
    if (before != NULL && (run->counted != 0 || run->spent_ns != 0)
        && (native_add(&FIELD(before, command, calls), run->counted) < 0
            || native_add(&FIELD(before, command, nanoseconds), run->spent_ns) < 0)) {
        return -1;
    }
    run->timed = command;
    run->counted = 0;
    run->spent_ns = 0;
    return 0;
}

int native_stood_out(PyObject *dispatcher, PyObject *client, PyObject *command, PyObject *args, long long took_ns,
                     PyObject *reply) {
    PyObject *took = PyLong_FromLongLong(took_ns);
    PyObject *stack[] = {dispatcher, client, command, args, took, reply};
    PyObject *told = took == NULL ? NULL : PyObject_VectorcallMethod(name_log_slow_command, stack, 6, NULL);
    Py_XDECREF(took);
    Py_XDECREF(told);
    return told == NULL ? -1 : 0;
}

/* Record a call. A blocked command is counted when it completes, and a rejected one is not counted. */
static int count_call(Run *run, PyObject *args, PyObject *reply) {
    long long now = native_now_ns(), took_ns = now - run->began;
    Py_ssize_t size = PyBytes_GET_SIZE(reply);
    run->began = now;
    if (run->timed == NULL) {
        return 0;
    }
    if (size == 0 && FIELD(run->client, client, blocked) != Py_None) {
        return 0;
    }
    run->spent_ns += took_ns;
    run->counted++;
    if (native_count_time(run->timed, took_ns) < 0) {
        return -1;
    }
    if (took_ns < run->slow_ns && size < run->reply_max_bytes) {
        return 0;
    }
    return native_stood_out(run->dispatcher, run->client, run->timed, args, took_ns, reply);
}

PyObject *native_raised(PyObject *dispatcher, PyObject *client, PyObject *command, PyObject *args) {
    if (!PyErr_ExceptionMatches(PyExc_Exception)) {
        return NULL;
    }
    PyObject *error = native_take_error();
    PyObject *stack[] = {dispatcher, client, command, args, error};
    PyObject *reply = PyObject_VectorcallMethod(name__raised, stack, 5, NULL);
    Py_DECREF(error);
    return reply;
}

/* Reload the user and the command table. The last command may have been AUTH or SELECT. */
static void read_user(Run *run) {
    store(&run->user, Py_NewRef(FIELD(run->client, client, user)));
    store(&run->commands, Py_XNewRef(commands_of(run->client)));
    run->last_name = NULL;
}

/* Run a command through the slow path, and return its reply. */
static PyObject *admit(Run *run, PyObject *args) {
    if (change_timed(run, NULL) < 0) {
        return NULL;
    }
    PyObject *reply = native_call(run->dispatcher, name__admit, run->client, args);
    PyObject *command = FIELD(run->client, client, command);
    run->timed = IS(command, command) ? command : NULL;
    read_limits(run);
    read_user(run);
    return reply;
}

/* Whether the command has enough keys to be worth prefetching. */
static bool has_many_keys(PyObject *command, PyObject *args) {
    return PyList_GET_SIZE(args) > 3 && is_zero(FIELD(command, command, single_key))
        && !is_zero(FIELD(command, command, key_first));
}

static PyObject *call(Run *run, PyObject *command, PyObject *args) {
    if (command != run->timed) {
        if (change_timed(run, command) < 0) {
            return NULL;
        }
        Py_INCREF(command);
        store(&FIELD(run->client, client, command), command);
    }
    PyObject *function = FIELD(command, command, function);
    if (function == NULL) {
        PyErr_SetString(PyExc_AttributeError, "function");
        return NULL;
    }
    PyObject *stack[] = {run->client, args};
    native_ahead = (struct ahead){has_many_keys(command, args) ? args : NULL, 1};
    PyObject *reply = PyObject_Vectorcall(function, stack, 2, NULL);
    native_ahead.args = NULL;
    return reply != NULL ? reply : native_raised(run->dispatcher, run->client, command, args);
}

/* Record the keys that a tracking client has read, and order the reply after pending pushes. Steals `reply`, and
   returns what remains to be appended. */
static PyObject *tracked(Run *run, PyObject *args, PyObject *reply) {
    PyObject *client = run->client, *tracking = FIELD(run->dispatcher, dispatcher, tracking);
    PyObject *stack[] = {tracking, client, run->timed, args};
    PyObject *told = PyObject_VectorcallMethod(name_remember, stack, 4, NULL);
    if (told == NULL) {
        Py_DECREF(reply);
        return NULL;
    }
    Py_DECREF(told);
    PyObject *connection = FIELD(client, client, connection), *pushed = FIELD(client, client, pushed);
    bool waits = PyList_GET_SIZE(pushed) != 0
        || (IS(connection, connection) && PyObject_Size(FIELD(connection, connection, messages)) != 0);
    if (!waits) {
        return reply;
    }
    PyObject *rest = native_call(client, name_answer, reply, NULL);
    Py_DECREF(reply);
    return rest;
}

/* Whether a write must reach journal subscribers or blocked clients. If not, discard what the handler asked to
   propagate. */
static bool concerns(const Run *run) {
    PyObject *ready = FIELD(run->keyspace, keyspace, ready);
    if (FIELD(run->journal, journal, active) != Py_False || ready == NULL || !PyDict_CheckExact(ready)
        || PyDict_GET_SIZE(ready) != 0) {
        return true;
    }
    if (FIELD(run->client, client, propagated) != Py_None) {
        store(&FIELD(run->client, client, propagated), Py_NewRef(Py_None));
    }
    return false;
}

static bool is_reply(PyObject *reply) {
    if (!PyBytes_CheckExact(reply)) {
        PyErr_Format(PyExc_TypeError, "a reply is bytes, not %s", Py_TYPE(reply)->tp_name);
        return false;
    }
    return true;
}

/* Run one command. Returns 1 if the batch must stop, else 0. */
static int step(Run *run, PyObject *args) {
    PyObject *dirty = FIELD(run->keyspace, keyspace, dirty);
    Py_XINCREF(dirty); /* so that no other int can reuse its address */
    PyObject *command = PyList_CheckExact(args) && PyList_GET_SIZE(args) > 0 ? ordinary(run, args) : NULL;
    PyObject *reply = command == NULL ? admit(run, args) : call(run, command, args);
    if (reply != NULL && command != NULL && !is_zero(FIELD(run->client, client, flags)) && run->timed == command) {
        reply = tracked(run, args, reply);
    }
    if (reply == NULL) {
        Py_XDECREF(dirty);
        return -1;
    }
    run->done++;
    int result = 0;
    if (native_is_changed(FIELD(run->keyspace, keyspace, dirty), dirty) && run->timed != NULL && concerns(run)) {
        PyObject *told = native_changed(run->dispatcher, run->client, args);
        result = told == NULL ? -1 : 0;
        Py_XDECREF(told);
    }
    Py_XDECREF(dirty);
    if (result == 0) {
        result = is_reply(reply) ? count_call(run, args, reply) : -1;
    }
    if (result == 0) {
        if (PyBytes_GET_SIZE(reply) != 0) {
            result = native_append(run->out, PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply));
        } else {
            result = (number(FIELD(run->client, client, flags), 0) & (constants.CLIENT_BLOCKED | constants.CLIENT_CLOSING)) != 0;
        }
    }
    Py_DECREF(reply);
    return result;
}

static int finish(Run *run) {
    PyObject *client = run->client;
    if (change_timed(run, NULL) < 0) {
        return -1;
    }
    store(&FIELD(client, client, running), Py_NewRef(Py_False));
    PyObject *command = FIELD(client, client, command);
    if (command != NULL && command != Py_None) {
        store(&FIELD(client, client, last_command), Py_NewRef(command));
    }
    return 0;
}

/* Return the served-slot flags of the client's database, or NULL outside cluster mode. Any command can invalidate the
   pointer. */
static const char *served_to(PyObject *client) {
    static const char nothing[16384];
    PyObject *served = FIELD(FIELD(client, client, db), database, served);
    if (served == Py_None) {
        return NULL;
    }
    return PyByteArray_CheckExact(served) && PyByteArray_GET_SIZE(served) == sizeof nothing ? PyByteArray_AS_STRING(served) : nothing;
}

Py_ssize_t native_run(PyObject *dispatcher, PyObject *client, PyObject *commands) {
    Run run = {
        .dispatcher = dispatcher,
        .client = client,
        .keyspace = FIELD(dispatcher, dispatcher, keyspace),
        .journal = FIELD(dispatcher, dispatcher, journal),
        .out = FIELD(client, client, out),
        .began = native_now_ns(),
    };
    if (!IS(run.keyspace, keyspace) || !IS(run.journal, journal) || run.out == NULL
        || !PyByteArray_CheckExact(run.out) || !PyList_CheckExact(commands)) {
        PyErr_SetString(PyExc_TypeError, "run(client, commands) of a dispatcher that is set up");
        return -1;
    }
    read_user(&run);
    PyObject *kept[] = {run.keyspace, run.journal, run.out, client, commands};
    for (size_t i = 0; i < Py_ARRAY_LENGTH(kept); i++) {
        Py_INCREF(kept[i]);
    }
    store(&FIELD(client, client, running), Py_NewRef(Py_True));
    read_limits(&run);
    PyObject *outer = FIELD(dispatcher, dispatcher, caller);
    FIELD(dispatcher, dispatcher, caller) = Py_NewRef(client);
    int result = 0;
    for (Py_ssize_t i = 0; result == 0 && i < PyList_GET_SIZE(commands); i++) {
        run.served = served_to(client);
        if (i % PREFETCHED_KEYS == 0) {
            native_prefetch(FIELD(client, client, db), commands, i);
        }
        PyObject *args = Py_NewRef(PyList_GET_ITEM(commands, i));
        result = step(&run, args);
        Py_DECREF(args);
    }
    if (result >= 0) {
        result = finish(&run);
    }
    store(&FIELD(dispatcher, dispatcher, caller), outer);
    for (size_t i = 0; i < Py_ARRAY_LENGTH(kept); i++) {
        Py_DECREF(kept[i]);
    }
    Py_DECREF(run.user);
    Py_XDECREF(run.commands);
    return result < 0 ? -1 : run.done;
}

PyObject *dispatcher_run(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !IS(args[0], client)) {
        PyErr_SetString(PyExc_TypeError, "run(client, commands)");
        return NULL;
    }
    Py_ssize_t done = native_run(self, args[0], args[1]);
    return done < 0 ? NULL : PyLong_FromSsize_t(done);
}

bool native_is_observed(PyObject *dispatcher) {
    PyObject *observers = FIELD(dispatcher, dispatcher, observers);
    return observers == NULL || !PyTuple_CheckExact(observers) || PyTuple_GET_SIZE(observers) != 0;
}

/* Run a command inside a transaction or script. Python handles clients that track keys or suppress propagation. */
PyObject *dispatcher_call(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *client = count == 3 ? args[0] : NULL, *command = count == 3 ? args[1] : NULL;
    Run run = {
        .dispatcher = self,
        .client = client,
        .keyspace = FIELD(self, dispatcher, keyspace),
        .journal = FIELD(self, dispatcher, journal),
        .timed = command,
        .began = native_now_ns(),
    };
    if (!IS(client, client) || !IS(command, command) || !IS(run.keyspace, keyspace) || !IS(run.journal, journal)
        || FIELD(client, client, silent) != Py_False || FIELD(command, command, function) == NULL
        || native_is_observed(self) || (number(FIELD(client, client, flags), 0) & constants.CLIENT_TRACKING)) {
        return native_apply_all(ORIGINAL(dispatcher_call), self, args, count);
    }
    PyObject *outer = FIELD(client, client, command), *outer_caller = FIELD(self, dispatcher, caller); /* owned until restored below */
    FIELD(client, client, command) = Py_NewRef(command);
    FIELD(self, dispatcher, caller) = Py_NewRef(client);
    PyObject *dirty = Py_XNewRef(FIELD(run.keyspace, keyspace, dirty));
    PyObject *stack[] = {client, args[2]};
    PyObject *reply = PyObject_Vectorcall(FIELD(command, command, function), stack, 2, NULL);
    if (reply == NULL) {
        reply = native_raised(self, client, command, args[2]);
    }
    if (reply != NULL && native_is_changed(FIELD(run.keyspace, keyspace, dirty), dirty) && concerns(&run)) {
        PyObject *told = native_changed(self, client, args[2]);
        Py_XDECREF(told);
        if (told == NULL) {
            Py_CLEAR(reply);
        }
    }
    if (reply != NULL) {
        read_limits(&run);
        if (!is_reply(reply) || count_call(&run, args[2], reply) < 0 || change_timed(&run, NULL) < 0) {
            Py_CLEAR(reply);
        }
    }
    Py_XDECREF(dirty);
    store(&FIELD(client, client, command), outer);
    store(&FIELD(self, dispatcher, caller), outer_caller);
    return reply;
}

/* Whether the arguments are large enough to need a maxmemory check. */
static bool is_large(PyObject *args) {
    Py_ssize_t size = 0;
    for (Py_ssize_t at = 0; at < PyList_GET_SIZE(args); at++) {
        size += PyBytes_GET_SIZE(PyList_GET_ITEM(args, at));
    }
    return size >= constants.LARGE_BYTES;
}

/* Return the command (borrowed) if the script may run it without further checks, else NULL. */
static PyObject *called(PyObject *runner, PyObject *args) {
    PyObject *dispatcher = FIELD(runner, runner, _dispatcher);
    if (FIELD(runner, runner, _plain) != Py_True || !IS(dispatcher, dispatcher)
        || !is_zero(FIELD(dispatcher, dispatcher, check_mask))) {
        return NULL;
    }
    PyObject *client = FIELD(runner, runner, _client), *user = FIELD(client, client, user);
    PyObject *commands = commands_of(client);
    const char *served = served_to(client);
    PyObject *command = commands != NULL ? PyDict_GetItemWithError(commands, PyList_GET_ITEM(args, 0)) : NULL;
    if (!IS(command, command) || FIELD(command, command, scriptable) != Py_True
        || !native_takes(command, PyList_GET_SIZE(args)) || !may_use_keys(user, command, args) || is_large(args)) {
        PyErr_Clear();
        return NULL;
    }
    if (served != NULL && (number(FIELD(command, command, check_mask), 0) & constants.CHECK_KEYS)) {
        int slot = slot_of(command, args);
        bool is_free = FIELD(runner, runner, _keeps_slot) == Py_False || number(FIELD(runner, runner, _slot), -1) == slot;
        return slot >= 0 && served[slot] && is_free ? command : NULL;
    }
    return command;
}

/* Convert the pending exception to an error for the script. */
static PyObject *broken(PyObject *runner) {
    PyObject *error = native_take_error();
    PyObject *answer = native_call(runner, name__broken, error, NULL);
    Py_DECREF(error);
    return answer;
}

PyObject *native_decoded(PyObject *runner, PyObject *reply) {
    PyObject *answer = native_call(runner, name__decoded, reply, NULL);
    return answer != NULL ? answer : broken(runner);
}

PyObject *native_answer(PyObject *runner, PyObject *args, bool *is_encoded) {
    PyObject *command = called(runner, args), *answer = NULL;
    if (command == NULL) {
        answer = native_call(runner, name__answer, args, NULL);
        return answer != NULL ? answer : broken(runner);
    }
    if (FIELD(command, command, is_write) == Py_True) {
        store(&FIELD(runner, runner, _wrote), Py_NewRef(Py_True));
    }
    PyObject *stack[] = {FIELD(runner, runner, _client), command, args};
    Py_ssize_t spent_ns = number(FIELD(command, command, nanoseconds), 0);
    PyObject *reply = dispatcher_call(FIELD(runner, runner, _dispatcher), stack, 3);
    *is_encoded = reply != NULL && number(FIELD(command, command, nanoseconds), 0) - spent_ns <= constants.LONG_CALL_NS;
    if (reply == NULL || *is_encoded) {
        return reply != NULL ? reply : broken(runner);
    }
    answer = native_call(runner, name__overdue, reply, NULL);
    Py_DECREF(reply);
    return answer != NULL ? answer : broken(runner);
}
