/* Reading from and writing to client connections (node/execution/connection.py).

   Fast path: the client is authenticated, has no queued or incomplete command, and is not blocked or closing. Sockets
   are non-blocking, so the GIL is not released around system calls. */

#include "../native.h"
#include <errno.h>
#include <sys/socket.h>

/* Call a method and steal the reference to its argument. Returns NULL if the argument is NULL. */
static PyObject *call_stealing(PyObject *self, PyObject *name, PyObject *argument) {
    PyObject *result = argument == NULL ? NULL : native_call(self, name, argument, NULL);
    Py_XDECREF(argument);
    return result;
}

/* Whether new input can be run immediately. */
static bool can_read_fast(PyObject *self) {
    PyObject *client = FIELD(self, connection, client);
    PyObject *parser = FIELD(self, connection, parser);
    return !has_flag(client, ~constants.DIRECT_READ_FLAGS) && PyObject_Size(FIELD(self, connection, queued)) == 0
        && FIELD(parser, parser, authenticated) == Py_True && is_zero(FIELD(parser, parser, tail_bytes));
}

/* The accounting of Connection._on_received. */
static int count_read(PyObject *self, Py_ssize_t size, Py_ssize_t requests) {
    PyObject *client = FIELD(self, connection, client), *stats = FIELD(self, connection, stats);
    store_ref(&FIELD(client, client, last_interaction_ms), FIELD(FIELD(self, connection, clock), clock, monotonic_ms));
    bool failed = native_add(&FIELD(stats, stats, net_input_bytes), size) < 0
        || native_add(&FIELD(stats, stats, reads_processed), 1) < 0
        || native_add(&FIELD(client, client, net_input_bytes), size) < 0
        || native_add(&FIELD(client, client, reads_processed), 1) < 0
        || native_add(&FIELD(client, client, pipelines), requests > 0) < 0
        || native_add(&FIELD(client, client, pipelined_commands), requests) < 0;
    return failed ? -1 : 0;
}

/* Run commands on the connection's dispatcher, which may be a gateway's. Returns how many were run. */
static Py_ssize_t dispatch(PyObject *self, PyObject *commands) {
    PyObject *runner = FIELD(self, connection, dispatcher), *client = FIELD(self, connection, client);
    if (IS(runner, dispatcher)) {
        return native_run(runner, client, commands);
    }
    PyObject *done = native_call(runner, name_run, client, commands);
    Py_ssize_t count = done == NULL ? -1 : PyLong_AsSsize_t(done);
    Py_XDECREF(done);
    return count;
}

/* Run commands that fit into one time slice, and adapt the slice size. Returns how many were run. */
static Py_ssize_t run_slice(PyObject *self, PyObject *commands, Py_ssize_t slice) {
    long long began = native_now_ns();
    Py_ssize_t done = dispatch(self, commands);
    long long took_ns = native_now_ns() - began;
    Py_ssize_t next = took_ns > constants.BATCH_NS ? Py_MAX(1, slice * constants.BATCH_NS / took_ns)
                                                   : Py_MIN(2 * slice, constants.BATCH_COMMANDS_MAX);
    return done < 0 || native_store_number(&FIELD(self, connection, batch_commands), next) < 0 ? -1 : done;
}

/* Run commands, and hand those that could not run yet back to the connection's queue. */
static int run(PyObject *self, PyObject *commands) {
    Py_ssize_t count = PyList_GET_SIZE(commands);
    Py_ssize_t slice = int_of(FIELD(self, connection, batch_commands));
    Py_ssize_t done;
    if (count == 1) {
        done = dispatch(self, commands);
    } else if (count <= slice) {
        done = run_slice(self, commands, slice);
    } else {
        PyObject *result = native_call(self, name__run, commands, NULL);
        done = result == NULL ? -1 : PyLong_AsSsize_t(result);
        Py_XDECREF(result);
    }
    if (done < 0) {
        return -1;
    }
    if (done < count) {
        return status_of(call_stealing(self, name__enqueue, PyList_GetSlice(commands, done, count)));
    }
    return 0;
}

/* Send the connection's output at the end of the iteration. */
static int schedule_flush(PyObject *self) {
    PyObject *out = FIELD(FIELD(self, connection, client), client, out);
    bool is_pending = PyByteArray_GET_SIZE(out) > 0;
    if (FIELD(self, connection, closed) == Py_True
        || (!is_pending && FIELD(self, connection, close_after_reply) != Py_True)) {
        return 0;
    }
    Iteration *iteration = native_iteration;
    PyObject *reactor = FIELD(self, connection, reactor);
    if (iteration != NULL && iteration->reactor == reactor && iteration->count < EVENTS_MAX
        && !iteration->is_flushing) {
        iteration->ready[iteration->count++] = Py_NewRef(self);
        return 0;
    }
    return status_of(native_call(reactor, name_schedule, self, NULL));
}

/* Hand parsed commands to Python, which enforces the query buffer limit and handles protocol errors. */
static PyObject *hand_to_python(PyObject *self, PyObject *commands, Py_ssize_t size) {
    PyObject *count = PyLong_FromSsize_t(size);
    PyObject *result = count == NULL ? NULL : native_call(self, name__on_received, commands, count);
    Py_XDECREF(count);
    return result;
}

/* Handle end of input or an error from recv(). */
static PyObject *handle_no_data(PyObject *self, Py_ssize_t size, int error) {
    if (size == 0) {
        return native_call(self, name__on_eof, NULL, NULL);
    }
    if (error == EAGAIN || error == EWOULDBLOCK || error == EINTR) {
        Py_RETURN_NONE;
    }
    return call_stealing(self, name__on_read_failed, PyLong_FromLong(error));
}

/* Pass input to the strict parser, and append the commands that it returns. */
static int parse_rest(PyObject *self, PyObject *commands, Slice rest) {
    PyObject *more =
        call_stealing(FIELD(self, connection, parser), name_feed, PyBytes_FromStringAndSize(rest.data, rest.size));
    int result = more == NULL ? -1 : PyList_SetSlice(commands, PY_SSIZE_T_MAX, PY_SSIZE_T_MAX, more);
    Py_XDECREF(more);
    return result;
}

/* Run `commands` (stolen) and any commands in `rest`. `size` is the number of bytes read. */
static PyObject *process_input(PyObject *self, PyObject *commands, Slice rest, Py_ssize_t size) {
    int needs_python = rest.size == 0 ? 0 : parse_rest(self, commands, rest) < 0 ? -1 : 1;
    PyObject *result = NULL;
    PyObject *client = FIELD(self, connection, client), *transaction = FIELD(client, client, transaction);
    if (needs_python >= 0 && transaction != Py_None) {
        PyObject **input_bytes = &FIELD(transaction, transaction, input_bytes);
        needs_python =
            native_add(input_bytes, size) < 0 ? -1 : needs_python || int_of(*input_bytes) > constants.READ_CHUNK_BYTES;
    }
    if (needs_python > 0 || (needs_python == 0 && has_flag(client, ~constants.DIRECT_READ_FLAGS))) {
        result = hand_to_python(self, commands, size);
    } else if (needs_python == 0) {
        Py_INCREF(self);
        int failed = count_read(self, size, PyList_GET_SIZE(commands)) < 0
            || (PyList_GET_SIZE(commands) > 0 && run(self, commands) < 0) || schedule_flush(self) < 0;
        Py_DECREF(self);
        result = failed ? NULL : Py_NewRef(Py_None);
    }
    Py_DECREF(commands);
    return result;
}

bool native_receive(PyObject *self, ReadResult *input) {
    input->connection = self;
    input->fd = int_of(FIELD(self, connection, fd));
    if (input->fd < 0 || !can_read_fast(self)) {
        return false;
    }
    Py_ssize_t size = recv(input->fd, input->data, (size_t)constants.READ_CHUNK_BYTES, MSG_DONTWAIT);
    input->done = size < 0 ? -errno : size;
    return true;
}

PyObject *native_parse_input(const ReadResult *input, Py_ssize_t *end) {
    /* A chunk is far below the lowest proto-max-bulk-len. */
    return input->done > 0 ? native_parse((Slice){input->data, input->done}, end) : NULL;
}

PyObject *native_run_input(const ReadResult *input, PyObject *commands, Py_ssize_t end) {
    PyObject *self = input->connection;
    if (FIELD(self, connection, closed) == Py_True
        || has_flag(FIELD(self, connection, client), constants.CLIENT_CLOSING)) {
        Py_XDECREF(commands); /* another client closed this connection after its input was read */
        Py_RETURN_NONE;
    }
    if (input->done <= 0) {
        return handle_no_data(self, input->done, (int)-input->done);
    }
    if (commands == NULL && (commands = native_parse_input(input, &end)) == NULL) {
        return NULL;
    }
    return process_input(self, commands, (Slice){input->data + end, input->done - end}, input->done);
}

PyObject *native_on_readable(PyObject *self) {
    char chunk[CHUNK_MAX_BYTES];
    ReadResult input = {.data = chunk};
    if (native_receive(self, &input)) {
        return native_run_input(&input, NULL, 0);
    }
    return native_fallback(ORIGINAL(connection_on_readable), self, NULL, NULL);
}

/* Clear a pending OSError and return its errno. Returns 0, and leaves the exception set, for any other type. */
static int take_os_error(void) {
    if (!PyErr_ExceptionMatches(PyExc_OSError)) {
        return 0;
    }
    PyObject *error = native_take_error();
    PyObject *number = error == NULL ? NULL : PyObject_GetAttr(error, name_errno);
    long value = number != NULL && PyLong_Check(number) ? PyLong_AsLong(number) : EIO;
    Py_XDECREF(number);
    Py_XDECREF(error);
    PyErr_Clear();
    return (int)value;
}

/* Read through the Python socket object. Used by subclasses such as TLS connections. */
static PyObject *read_via_python(PyObject *self) {
    if (!can_read_fast(self)) {
        return native_fallback(ORIGINAL(connection_on_readable), self, NULL, NULL);
    }
    PyObject *size = PyLong_FromSsize_t(constants.READ_CHUNK_BYTES);
    PyObject *data = size == NULL ? NULL : native_call(FIELD(self, connection, sock), name_recv, size, NULL);
    Py_XDECREF(size);
    if (data == NULL) {
        int error = take_os_error();
        return error == 0 ? NULL : handle_no_data(self, -1, error);
    }
    ReadResult input = {.connection = self, .data = PyBytes_AS_STRING(data), .done = PyBytes_GET_SIZE(data)};
    PyObject *result = native_run_input(&input, NULL, 0);
    Py_DECREF(data);
    return result;
}

PyObject *connection_on_readable(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    return IS(self, connection) ? native_on_readable(self) : read_via_python(self);
}

/* Finish a flush. `sent` is the number of bytes sent, or -errno. */
static PyObject *finish_flush(PyObject *self, PyObject *out, Py_ssize_t sent) {
    if (sent < 0) {
        if (sent != -EAGAIN && sent != -EWOULDBLOCK && sent != -EINTR) {
            return call_stealing(self, name__on_write_failed, PyLong_FromSsize_t(-sent));
        }
        sent = 0;
    }
    PyObject *client = FIELD(self, connection, client);
    bool is_done = PyByteArray_GET_SIZE(out) == sent && FIELD(self, connection, writing) == Py_False
        && FIELD(self, connection, close_after_reply) == Py_False && FIELD(client, client, feed) == Py_None;
    if (!is_done) {
        return call_stealing(self, name__on_sent, PyLong_FromSsize_t(sent));
    }
    if (native_add(&FIELD(FIELD(self, connection, stats), stats, net_output_bytes), sent) < 0
        || native_add(&FIELD(client, client, net_output_bytes), sent) < 0 || PyByteArray_Resize(out, 0) < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

PyObject *connection_flush(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    PyObject *client = FIELD(self, connection, client), *out = FIELD(client, client, out);
    Py_ssize_t size = PyByteArray_GET_SIZE(out);
    /* A connection can be scheduled more than once in an iteration. */
    if (size == 0 && FIELD(self, connection, close_after_reply) == Py_False
        && FIELD(self, connection, writing) == Py_False) {
        Py_RETURN_NONE;
    }
    int fd = int_of(FIELD(self, connection, fd));
    if (size <= 0 || fd < 0 || FIELD(self, connection, closed) != Py_False) {
        return native_fallback(ORIGINAL(connection_flush), self, NULL, NULL);
    }
    if (IS(self, connection)) {
        Py_ssize_t sent = send(fd, PyByteArray_AS_STRING(out), (size_t)size, MSG_DONTWAIT | MSG_NOSIGNAL);
        return finish_flush(self, out, sent < 0 ? -errno : sent);
    }
    PyObject *result = native_call(FIELD(self, connection, sock), name_send, out, NULL); /* a TLS connection */
    if (result == NULL) {
        int error = take_os_error();
        return error == 0 ? NULL : finish_flush(self, out, -error);
    }
    Py_ssize_t sent = PyLong_AsSsize_t(result);
    Py_DECREF(result);
    return finish_flush(self, out, sent);
}
