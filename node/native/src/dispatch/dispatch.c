/* Dispatcher.run and Dispatcher.call (node/execution/dispatch/dispatcher.py), line by line. They only add prefetching. */

#include "../native.h"

#define OUTPUT_RESERVED_MAX_BYTES (64 << 10)

/* Pass on a reply, or NULL. Anything but bytes is an error. */
static PyObject *check_reply(PyObject *reply) {
    if (reply != NULL && !PyBytes_CheckExact(reply)) {
        PyErr_Format(PyExc_TypeError, "reply must be bytes, not %s", Py_TYPE(reply)->tp_name);
        Py_CLEAR(reply);
    }
    return reply;
}

static PyObject *call_handler(PyObject *self, PyObject *client, PyObject *command, PyObject *args) {
    bool is_observed =
        PyTuple_GET_SIZE(FIELD(self, dispatcher, observers)) != 0 || FIELD(client, client, tracking) != Py_None;
    bool has_many_keys = PyList_GET_SIZE(args) > 3 && !is_zero(FIELD(command, command, key_last));
    native_ahead = (struct ahead){has_many_keys ? args : NULL, 1};
    PyObject *reply = is_observed
        ? PyObject_VectorcallMethod(name_execute, (PyObject *[]){self, client, command, args}, 4, NULL)
        : PyObject_Vectorcall(FIELD(command, command, function), (PyObject *[]){client, args}, 2, NULL);
    native_ahead.args = NULL;
    if (reply != NULL || !PyErr_ExceptionMatches(PyExc_Exception)) {
        return reply;
    }
    PyObject *error = native_take_error(), *stack[] = {self, client, command, args, error};
    reply = PyObject_VectorcallMethod(name__reply_to_exception, stack, 5, NULL);
    Py_DECREF(error);
    return reply;
}

static int append_entries(PyObject *journal, PyObject *client, PyObject *command, PyObject *args) {
    PyObject *index = FIELD(FIELD(client, client, db), database, index), *entries = FIELD(client, client, propagated);
    Py_ssize_t count = entries == Py_None ? FIELD(command, command, may_write) == Py_True : PyList_Size(entries);
    int result = 0;
    if (count == 1) {
        PyObject *stack[] = {index, entries == Py_None ? args : PyList_GET_ITEM(entries, 0)};
        result = status_of(journal_append(journal, stack, 2));
    } else if (count != 0) {
        result = count < 0 ? -1 : status_of(native_call(journal, name_append_all, index, entries));
    }
    store_ref(&FIELD(client, client, waiting_offset), FIELD(journal, journal, offset));
    return result;
}

static int report_read(PyObject *self, PyObject *client, PyObject *command, PyObject *args, long long began_offset) {
    PyObject *stack[] = {client, command, args, PyLong_FromLongLong(began_offset)};
    PyObject *hook = FIELD(self, dispatcher, on_uncommitted_read);
    int result = stack[3] == NULL ? -1 : status_of(PyObject_Vectorcall(hook, stack, 4, NULL));
    Py_XDECREF(stack[3]);
    return result;
}

PyObject *native_call_command(PyObject *client, PyObject *command, PyObject *args, long long *now_ns) {
    PyObject *self = FIELD(client, client, dispatcher);
    PyObject *keyspace = FIELD(self, dispatcher, _keyspace), *journal = FIELD(self, dispatcher, _journal);
    long long dirty = int_of(FIELD(keyspace, keyspace, dirty)), began_ns = *now_ns;
    long long began_offset = int_of(FIELD(journal, journal, offset));
    PyObject *outer_command = FIELD(client, client, command), *outer_caller = FIELD(self, dispatcher, caller);
    FIELD(client, client, command) = Py_NewRef(command);
    FIELD(self, dispatcher, caller) = Py_NewRef(client);
    PyObject *reply = call_handler(self, client, command, args);
    if (reply != NULL && int_of(FIELD(keyspace, keyspace, dirty)) == dirty) {
        if (int_of(FIELD(journal, journal, offset)) > int_of(FIELD(self, dispatcher, committed_offset))
            && report_read(self, client, command, args, began_offset) < 0) {
            Py_CLEAR(reply);
        }
    } else if (reply != NULL && FIELD(journal, journal, active) == Py_True && FIELD(client, client, silent) == Py_False
               && append_entries(journal, client, command, args) < 0) {
        Py_CLEAR(reply);
    }
    store_ref(&FIELD(client, client, propagated), Py_None);
    reply = check_reply(reply);
    long long took_ns = (*now_ns = native_now_ns()) - began_ns;
    if (reply != NULL && (PyBytes_GET_SIZE(reply) != 0 || FIELD(client, client, blocked) == Py_None)) {
        int result =
            native_count_call(command, took_ns) < 0 ? -1 : native_add(&FIELD(client, client, commands_processed), 1);
        if (result == 0
            && (took_ns >= int_of(FIELD(self, dispatcher, slow_ns))
                || PyBytes_GET_SIZE(reply) >= int_of(FIELD(self, dispatcher, reply_max_bytes)))) {
            result = status_of(PyObject_CallFunction(FIELD(self, dispatcher, on_slow_command), "OOOLn", client, command,
                                                     args, took_ns, PyBytes_GET_SIZE(reply)));
        }
        if (result < 0) {
            Py_CLEAR(reply);
        }
    }
    store(&FIELD(client, client, command), outer_command);
    store(&FIELD(self, dispatcher, caller), outer_caller);
    return reply;
}

PyObject *dispatcher_call(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 3 || !IS(args[0], client) || !IS(args[1], command) || !is_request(args[2])) {
        return PyErr_Format(PyExc_TypeError, "expected call(client, command, args)");
    }
    return native_call_command(args[0], args[1], args[2], &(long long){native_now_ns()});
}

/* Return the part of a request's reply that belongs in the output now, and advance `*now_ns`. */
static PyObject *run_request(PyObject *self, PyObject *client, PyObject *args, long long *now_ns) {
    PyObject *clock = FIELD(self, dispatcher, _clock), *reply;
    if (!is_request(args)) {
        return PyErr_Format(PyExc_TypeError, "a request must be a non-empty list");
    }
    if (*now_ns >= int_of(FIELD(clock, clock, stale_at_ns))
        && status_of(native_call(clock, name_update_if_stale, NULL, NULL)) < 0) {
        return NULL;
    }
    store_ref(&FIELD(client, client, command), Py_None);
    PyObject *permit = native_find_permit(client, args);
    if (permit == NULL) {
        reply = native_call(self, name_process, client, args);
        *now_ns = native_now_ns();
    } else if (FIELD(permit, permit, action) != Py_None) {
        PyObject *stack[] = {client, FIELD(permit, permit, command), args};
        reply = PyObject_Vectorcall(FIELD(permit, permit, action), stack, 3, NULL);
        *now_ns = native_now_ns();
    } else {
        store_ref(&FIELD(client, client, command), FIELD(permit, permit, command));
        reply = native_call_command(client, FIELD(permit, permit, command), args, now_ns);
    }
    Py_XDECREF(permit);
    if (reply != NULL && PyDict_GET_SIZE(FIELD(FIELD(self, dispatcher, _keyspace), keyspace, ready)) != 0) {
        if (status_of(native_call(FIELD(self, dispatcher, blocking), name_serve_after, client, NULL)) < 0) {
            Py_CLEAR(reply);
        }
        *now_ns = native_now_ns();
    }
    if (reply != NULL
        && (PyList_GET_SIZE(FIELD(client, client, pushed)) != 0 || has_flag(client, constants.FINISH_FLAGS))) {
        PyObject *stack[] = {self, client, args, reply};
        Py_SETREF(reply, PyObject_VectorcallMethod(name__finish, stack, 4, NULL));
    }
    if ((reply = check_reply(reply)) != NULL && PyBytes_GET_SIZE(reply) >= constants.LARGE_REPLY_BYTES) {
        Py_SETREF(reply, check_reply(native_call(self, name_admit_output, client, reply)));
    }
    return reply;
}

Py_ssize_t native_run(PyObject *self, PyObject *client, PyObject *commands) {
    Py_ssize_t done = 0;
    long long now_ns = native_now_ns();
    PyObject *outer = FIELD(self, dispatcher, caller);
    FIELD(self, dispatcher, caller) = Py_NewRef(client);
    store_ref(&FIELD(client, client, running), Py_True);
    int result = 0; /* 1 ends the batch */
    while (result == 0 && done < PyList_GET_SIZE(commands)) {
        if (done % PREFETCHED_KEYS == 0) {
            native_prefetch(FIELD(client, client, db), commands, done);
        }
        PyObject *args = Py_NewRef(PyList_GET_ITEM(commands, done)), *reply = run_request(self, client, args, &now_ns);
        Py_DECREF(args);
        done++;
        if (reply == NULL) {
            result = -1;
        } else if (PyBytes_GET_SIZE(reply) != 0) {
            /* Expect more replies of this size, so that the buffer is not moved again for each of them. */
            Py_ssize_t expected = PyBytes_GET_SIZE(reply) * (PyList_GET_SIZE(commands) - done);
            result =
                native_append(FIELD(client, client, out), slice_of(reply), Py_MIN(expected, OUTPUT_RESERVED_MAX_BYTES));
        } else {
            result = has_flag(client, constants.CLIENT_BLOCKED | constants.CLIENT_CLOSING);
        }
        if (result == 0 && (PyBytes_GET_SIZE(reply) == 0 || PyBytes_GET_SIZE(reply) >= constants.LARGE_REPLY_BYTES)) {
            PyObject *is_filled = native_call(self, name_has_filled_time_slice, client, NULL);
            result = is_filled == NULL ? -1 : is_filled == Py_True;
            Py_XDECREF(is_filled);
        }
        Py_XDECREF(reply);
    }
    store_ref(&FIELD(client, client, running), Py_False);
    if (FIELD(client, client, command) != Py_None) {
        store_ref(&FIELD(client, client, last_command), FIELD(client, client, command));
    }
    store(&FIELD(self, dispatcher, caller), outer);
    return result < 0 ? -1 : done;
}

PyObject *dispatcher_run(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !IS(args[0], client) || !PyList_CheckExact(args[1])) {
        return PyErr_Format(PyExc_TypeError, "expected run(client, commands)");
    }
    Py_ssize_t done = native_run(self, args[0], args[1]);
    return done < 0 ? NULL : PyLong_FromSsize_t(done);
}
