/* Running a script (node/scripting/running.py). Fast path: a script that may write and declares no flags, outside a
   transaction. */

#include "../native.h"

enum { CALLER, ARGS, FUNCTION, NAME, FLAGS, READ_ONLY, IS_EVAL, COUNT };

#define FIRST_KEY 3

static void set(PyObject **slot, PyObject *value) {
    store(slot, Py_NewRef(value));
}

/* Set up the state that the script's commands use. */
static int begin(PyObject *runner, PyObject *const *args, Py_ssize_t keys) {
    PyObject *client = FIELD(runner, runner, _client), *caller = args[CALLER];
    set(&FIELD(client, client, db), FIELD(caller, client, db));
    set(&FIELD(client, client, user), FIELD(caller, client, user));
    set(&FIELD(client, client, silent), Py_False);
    set(&FIELD(runner, runner, name), args[NAME]);
    set(&FIELD(runner, runner, args), args[ARGS]);
    set(&FIELD(runner, runner, _read_only), Py_False);
    set(&FIELD(runner, runner, _may_write), Py_True);
    set(&FIELD(runner, runner, _wrote), Py_False);
    set(&FIELD(runner, runner, is_busy), Py_False);
    set(&FIELD(runner, runner, _killed), Py_False);
    set(&FIELD(runner, runner, _started_us), native_zero);
    PyObject *database = FIELD(client, client, db);
    /* All keys of an unsharded database share a slot. */
    bool keeps_slot = args[FLAGS] != Py_None && FIELD(database, database, pinned_slot) == Py_None;
    set(&FIELD(runner, runner, _is_single_slot), keeps_slot ? Py_True : Py_False);
    PyObject *started_ns = PyLong_FromLongLong(native_now_ns());
    PyObject *slot = keeps_slot && keys > 0
        ? PyLong_FromLong((long)native_key_slot(PyList_GET_ITEM(args[ARGS], FIRST_KEY)))
        : Py_NewRef(Py_None);
    if (started_ns == NULL || slot == NULL) {
        Py_XDECREF(started_ns);
        Py_XDECREF(slot);
        return -1;
    }
    store(&FIELD(runner, runner, _started_ns), started_ns);
    store(&FIELD(runner, runner, _slot), slot);
    if (native_store_number(&FIELD(client, client, flags), constants.CLIENT_SCRIPT) < 0) {
        return -1;
    }
    set(&FIELD(runner, runner, caller), caller); /* this marks the script as running */
    return 0;
}

/* Commit the journal transaction that `runner_run` started. */
static int commit(PyObject *journal) {
    PyObject *held = FIELD(journal, journal, held);
    if (held != NULL && PyList_CheckExact(held) && PyList_GET_SIZE(held) == 0) {
        set(&FIELD(journal, journal, held), Py_None);
        set(&FIELD(journal, journal, _depth), native_zero);
        return 0;
    }
    PyObject *done = native_call(journal, name_commit, NULL, NULL);
    Py_XDECREF(done);
    return done != NULL ? 0 : -1;
}

/* Build the error reply from the fields of a ScriptError. */
static PyObject *error_reply(PyObject *runner, PyObject *caller, PyObject *parts) {
    PyObject *stack[] = {runner,
                         caller,
                         PyTuple_GET_ITEM(parts, 0),
                         PyTuple_GET_ITEM(parts, 1),
                         PyTuple_GET_ITEM(parts, 2),
                         PyTuple_GET_ITEM(parts, 3)};
    return PyObject_VectorcallMethod(name__error_reply, stack, Py_ARRAY_LENGTH(stack), NULL);
}

/* Commit the script's writes and reset the runner. */
static int end(PyObject *runner, PyObject *caller, PyObject *resp, PyObject *dirty) {
    PyObject *dispatcher = FIELD(runner, runner, _dispatcher), *keyspace = FIELD(dispatcher, dispatcher, keyspace);
    int result = commit(FIELD(dispatcher, dispatcher, journal));
    set(&FIELD(runner, runner, caller), Py_None);
    store(&FIELD(runner, runner, args), PyTuple_New(0)); /* a singleton, so this cannot fail */
    set(&FIELD(FIELD(runner, runner, _client), client, resp), resp);
    if (FIELD(runner, runner, is_busy) == Py_True) {
        PyObject *done = native_call(runner, name__leave_busy_state, NULL, NULL);
        result = done != NULL ? result : -1;
        Py_XDECREF(done);
    }
    if (native_is_changed(FIELD(keyspace, keyspace, dirty), dirty)) {
        PyObject *empty = PyList_New(0); /* the script's commands are propagated, not EVAL */
        store(&FIELD(caller, client, propagated), empty != NULL ? empty : Py_NewRef(Py_None));
        result = empty != NULL ? result : -1;
    }
    return result;
}

/* Whether the script has no flags, no client flag is set, and no transaction is open. */
static bool can_run_fast(PyObject *runner, PyObject *const *args, Py_ssize_t keys) {
    PyObject *engine = FIELD(runner, runner, _engine), *dispatcher = FIELD(runner, runner, _dispatcher);
    return keys >= 0 && keys <= PyList_GET_SIZE(args[ARGS]) - FIRST_KEY && IS(engine, engine)
        && args[READ_ONLY] == Py_False && IS(args[CALLER], client) && is_zero(FIELD(args[CALLER], client, flags))
        && IS(dispatcher, dispatcher) && is_zero(FIELD(FIELD(dispatcher, dispatcher, journal), journal, _depth))
        && native_can_start_script(engine, args[ARGS], FIRST_KEY)
        && (args[FLAGS] == Py_None || args[FLAGS] == FIELD(runner, runner, _no_flags));
}

PyObject *runner_run(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    bool has_keys = count == COUNT && PyList_CheckExact(args[ARGS]) && PyList_GET_SIZE(args[ARGS]) >= FIRST_KEY;
    Py_ssize_t keys = has_keys ? native_parse_count(PyList_GET_ITEM(args[ARGS], FIRST_KEY - 1)) : -1;
    if (!has_keys || !can_run_fast(self, args, keys)) {
        return native_fallback_args(ORIGINAL(runner_run), self, args, count);
    }
    PyObject *dispatcher = FIELD(self, runner, _dispatcher), *caller = args[CALLER];
    PyObject *journal = FIELD(dispatcher, dispatcher, journal), *held = PyList_New(0), *depth = PyLong_FromLong(1);
    if (held == NULL || depth == NULL || begin(self, args, keys) < 0) {
        Py_XDECREF(held);
        Py_XDECREF(depth);
        return NULL;
    }
    store(&FIELD(journal, journal, held), held);
    store(&FIELD(journal, journal, _depth), depth);
    PyObject *dirty = Py_NewRef(FIELD(FIELD(dispatcher, dispatcher, keyspace), keyspace, dirty));
    PyObject *engine = Py_NewRef(FIELD(self, runner, _engine));
    PyObject *resp = Py_NewRef(FIELD(FIELD(self, runner, _client), client, resp));
    long version = FIELD(caller, client, resp) == resp ? 2 : 3; /* the script's client starts in RESP2 */
    PyObject *reply =
        native_start_script(engine, args[FUNCTION], args[IS_EVAL] == Py_True, version, keys, args[ARGS], FIRST_KEY);
    if (reply != NULL && !PyBytes_CheckExact(reply)) {
        PyObject *parts = reply;
        reply = error_reply(self, caller, parts);
        Py_DECREF(parts);
    }
    PyObject *error = reply == NULL ? native_take_error() : NULL; /* `end` calls Python. */
    if (end(self, caller, resp, dirty) < 0) {
        Py_CLEAR(reply);
    } else if (error != NULL) {
        PyErr_SetObject((PyObject *)Py_TYPE(error), error);
    }
    Py_XDECREF(error);
    Py_DECREF(dirty);
    Py_DECREF(engine);
    Py_DECREF(resp);
    return reply;
}
