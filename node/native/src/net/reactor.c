/* The event loop (node/networking/reactor.py): poll the sockets, run the handlers, flush the output.

   Plaintext client connections are read and flushed directly in C. Other handlers are called through Python. */

#include "../native.h"
#include <errno.h>
#include <sys/epoll.h>

_Thread_local Iteration *native_iteration;

/* Report the exception that a handler raised to the reactor. Returns -1 if it is not an Exception subclass. */
static int report_fault(PyObject *self, PyObject *handler) {
    if (!PyErr_ExceptionMatches(PyExc_Exception)) {
        return -1;
    }
    PyObject *error = native_take_error();
    PyObject *returned = native_call(self, name_fault, handler, error);
    Py_DECREF(error);
    return status_of(returned);
}

/* Discard a handler's return value, or report its exception. */
static int check_result(PyObject *self, PyObject *handler, PyObject *result) {
    if (result == NULL) {
        return report_fault(self, handler);
    }
    Py_DECREF(result);
    return 0;
}

static int handle_event(PyObject *self, PyObject *handlers, PyObject *fd, long mask) {
    PyObject *handler = PyDict_GetItemWithError(handlers, fd);
    if (handler == NULL || PyErr_Occurred()) {
        return PyErr_Occurred() ? -1 : 0;
    }
    Py_INCREF(handler);
    int result = 0;
    if (mask & EPOLLOUT) {
        result = check_result(self, handler, native_call(handler, name_on_writable, NULL, NULL));
    }
    if (result == 0 && (mask & ~(long)EPOLLOUT)) {
        if (IS(handler, connection) && mask == EPOLLIN) {
            result = check_result(self, handler, native_on_readable(handler));
        } else {
            int is_registered = mask & EPOLLOUT ? PyDict_Contains(handlers, fd) : 1;
            result = is_registered <= 0
                ? is_registered
                : check_result(self, handler, native_call(handler, name_on_readable, NULL, NULL));
        }
    }
    Py_DECREF(handler);
    return result;
}

static int flush(PyObject *self, PyObject *handler) {
    PyObject *result =
        IS(handler, connection) ? connection_flush(handler, NULL) : native_call(handler, name_flush, NULL, NULL);
    return check_result(self, handler, result);
}

static int flush_all(PyObject *self, PyObject *const *handlers, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (flush(self, handlers[i]) < 0) {
            return -1;
        }
    }
    return 0;
}

/* Flush the scheduled handlers, including any that are scheduled in the process. */
static int flush_pending(PyObject *self) {
    for (;;) {
        PyObject *pending = FIELD(self, reactor, _pending);
        if (PyDict_GET_SIZE(pending) == 0) {
            return 0;
        }
        PyObject *next = PyDict_New();
        if (next == NULL) {
            return -1;
        }
        FIELD(self, reactor, _pending) = next; /* we now own `pending` */
        PyObject *handler;
        int result = 0;
        for (Py_ssize_t at = 0; result == 0 && PyDict_Next(pending, &at, &handler, NULL);) {
            result = flush(self, handler);
        }
        Py_DECREF(pending);
        if (result < 0) {
            return -1;
        }
    }
}

static int update_clock(PyObject *self);

static int before_send(PyObject *self) {
    if (PyList_GET_SIZE(FIELD(self, reactor, before_send)) == 0
        && PyList_GET_SIZE(FIELD(self, reactor, before_commit)) == 0) {
        return 0;
    }
    return status_of(native_call(self, name__before_send, NULL, NULL));
}

/* Let Python pass the iteration's output to the commit barrier. */
static int flush_committed(PyObject *self, const Iteration *iteration) {
    for (size_t i = 0; i < iteration->count; i++) {
        if (PyObject_SetItem(FIELD(self, reactor, _pending), iteration->ready[i], Py_None) < 0) {
            return -1;
        }
    }
    return status_of(native_call(self, name__flush, NULL, NULL));
}

/* Flush output for other clients before the replies. A client that has the reply to a write then knows that the
   invalidation messages for it have been sent. */
static int flush_iteration(PyObject *self, Iteration *iteration) {
    PyObject *pending = FIELD(self, reactor, _pending);
    if (iteration->count == 0 && PyDict_GET_SIZE(pending) == 0) {
        return 0;
    }
    if (native_now_ns() - iteration->started_ns > constants.STALL_NS && update_clock(self) < 0) {
        return -1;
    }
    iteration->is_flushing = true;
    int result = FIELD(self, reactor, commit_barrier) == Py_None ? before_send(self) : 0;
    if (result == 0 && FIELD(self, reactor, commit_barrier) != Py_None) { /* a hook may just have set it */
        result = flush_committed(self, iteration);
    } else if (result == 0) {
        bool has_failed = flush_pending(self) < 0 || flush_all(self, iteration->ready, iteration->count) < 0;
        result = has_failed ? -1 : flush_pending(self);
    }
    iteration->is_flushing = false;
    return result;
}

typedef struct {
    const struct epoll_event *at;
    int count;
} Events;

/* Input from several connections, read before any of their commands run so that all their keys can be prefetched
   together. */
#define AHEAD_MAX PREFETCHED_KEYS
#define AHEAD_PARSED_BYTES 512 /* longer input is parsed later, to keep it from filling the CPU cache */
typedef struct {
    ReadResult inputs[AHEAD_MAX];
    PyObject *commands[AHEAD_MAX]; /* NULL if not parsed yet */
    Py_ssize_t ends[AHEAD_MAX];
    int events[AHEAD_MAX]; /* index into the event array */
    int count, next;
} ReadAhead;

static struct {
    bool is_used;                                 /* by a reactor in another thread, or by an enclosing iteration */
    char chunks[AHEAD_MAX][CHUNK_MAX_BYTES + 64]; /* padded so that the chunks map to different cache sets */
} ahead_memory;

static _Thread_local ReadAhead *current_read_ahead;

/* Run the commands of the next connection that was read ahead. */
static int run_next_input(PyObject *self, ReadAhead *ahead) {
    int i = ahead->next++;
    PyObject *commands = ahead->commands[i];
    ahead->commands[i] = NULL;
    return check_result(self, ahead->inputs[i].connection,
                        native_run_input(&ahead->inputs[i], commands, ahead->ends[i]));
}

static PyObject *handler_of(PyObject *handlers, const struct epoll_event *event) {
    PyObject *fd = PyLong_FromLong(event->data.fd);
    PyObject *handler = fd == NULL ? NULL : PyDict_GetItemWithError(handlers, fd);
    Py_XDECREF(fd);
    return handler;
}

static void prefetch_keys(const ReadAhead *ahead) {
    PyObject *first_commands = PyList_New(0);
    for (int i = 0; i < ahead->count && first_commands != NULL; i++) {
        PyObject *commands = ahead->commands[i];
        if (commands != NULL && PyList_GET_SIZE(commands) > 0
            && PyList_Append(first_commands, PyList_GET_ITEM(commands, 0)) < 0) {
            Py_CLEAR(first_commands);
        }
    }
    if (first_commands != NULL) {
        native_prefetch(FIELD(FIELD(ahead->inputs[0].connection, connection, client), client, db), first_commands, 0);
        Py_DECREF(first_commands);
    }
    PyErr_Clear();
}

static void read_ahead(PyObject *handlers, const struct epoll_event *at, int count, ReadAhead *ahead) {
    ahead->count = ahead->next = 0;
    for (int i = 0; i < count; i++) {
        PyObject *handler = at[i].events == EPOLLIN ? handler_of(handlers, &at[i]) : NULL;
        ReadResult *input = &ahead->inputs[ahead->count];
        input->data = ahead_memory.chunks[ahead->count];
        if (IS(handler, connection) && native_receive(handler, input)) {
            Py_INCREF(handler);
            ahead->events[ahead->count++] = i;
        }
    }
    for (int i = 0; i < ahead->count; i++) {
        const ReadResult *input = &ahead->inputs[i];
        ahead->commands[i] = input->done > AHEAD_PARSED_BYTES ? NULL : native_parse_input(input, &ahead->ends[i]);
    }
    PyErr_Clear(); /* raised again when that connection is served */
    if (ahead->count > 1) {
        prefetch_keys(ahead);
    }
}

/* Handle up to AHEAD_MAX events. */
static int handle_batch(PyObject *self, PyObject *handlers, const struct epoll_event *at, int count) {
    ReadAhead ahead = {.count = 0};
    bool owns_buffers = !ahead_memory.is_used && count > 1;
    if (owns_buffers) {
        ahead_memory.is_used = true;
        read_ahead(handlers, at, count, &ahead);
    }
    ReadAhead *outer = current_read_ahead;
    current_read_ahead = &ahead;
    int result = 0, passed = 0;
    for (int i = 0; i < count && result == 0; i++) {
        if (passed < ahead.count && ahead.events[passed] == i) {
            if (passed++ == ahead.next) { /* otherwise `catch_up` has already run it */
                result = run_next_input(self, &ahead);
            }
        } else {
            PyObject *fd = PyLong_FromLong(at[i].data.fd);
            result = fd == NULL ? -1 : handle_event(self, handlers, fd, (long)at[i].events);
            Py_XDECREF(fd);
        }
    }
    current_read_ahead = outer;
    for (int i = 0; i < ahead.count; i++) {
        Py_XDECREF(ahead.commands[i]);
        Py_DECREF(ahead.inputs[i].connection);
    }
    ahead_memory.is_used = ahead_memory.is_used && !owns_buffers;
    return result;
}

static int handle_events(PyObject *self, PyObject *handlers, const Events *events) {
    int result = 0;
    for (int i = 0; i < events->count && result == 0; i += AHEAD_MAX) {
        int rest = events->count - i;
        result = handle_batch(self, handlers, events->at + i, rest < AHEAD_MAX ? rest : AHEAD_MAX);
    }
    return result;
}

static _Thread_local long long clock_updated_ms;

/* Update the cached clock at most once per millisecond. Its value alone does not show whether the reactor's update has
   run, because a slow command may have set it. */
static int update_clock(PyObject *self) {
    long long now_ms = native_now_ns() / 1000000;
    if (now_ms == clock_updated_ms && now_ms == int_of(FIELD(FIELD(self, reactor, clock), clock, monotonic_ms))) {
        return 0;
    }
    clock_updated_ms = now_ms;
    return status_of(PyObject_CallNoArgs(FIELD(self, reactor, update_clock)));
}

static int run_iteration(PyObject *self, const Events *events, Iteration *iteration) {
    PyObject *handlers = FIELD(self, reactor, _handlers);
    store(&FIELD(self, reactor, _working), Py_NewRef(Py_True));
    int result = update_clock(self) < 0 ? -1 : handle_events(self, handlers, events);
    if (result == 0) {
        result = flush_iteration(self, iteration);
    }
    store(&FIELD(self, reactor, _working), Py_NewRef(Py_False));
    return result;
}

static int drain(PyObject *self, const Events *events) {
    Iteration iteration;
    iteration.reactor = self;
    iteration.count = 0;
    iteration.started_ns = native_now_ns();
    iteration.is_flushing = false;
    Iteration *outer = native_iteration;
    native_iteration = &iteration;
    int result = run_iteration(self, events, &iteration);
    native_iteration = outer;
    for (size_t i = 0; i < iteration.count; i++) {
        Py_DECREF(iteration.ready[i]);
    }
    return result;
}

/* A busy script runs nested iterations. Before one starts, serve the input that the outer iteration has read ahead, and
   send its output. */
static int catch_up(PyObject *self) {
    int result = 0;
    while (result == 0 && current_read_ahead != NULL && current_read_ahead->next < current_read_ahead->count) {
        result = run_next_input(self, current_read_ahead);
    }
    Iteration *outer = native_iteration;
    if (result < 0 || outer == NULL || flush_iteration(self, outer) < 0) {
        return outer == NULL ? result : -1;
    }
    while (outer->count > 0) {
        Py_DECREF(outer->ready[--outer->count]);
    }
    return 0;
}

PyObject *reactor__drain(PyObject *self, PyObject *list) {
    struct epoll_event at[EVENTS_MAX];
    if (!PyList_CheckExact(list) || PyList_GET_SIZE(list) > constants.EVENTS_PER_POLL) {
        PyErr_SetString(PyExc_TypeError, "expected _drain([(fd, mask), ...])");
        return NULL;
    }
    Events events = {.at = at, .count = (int)PyList_GET_SIZE(list)};
    for (int i = 0; i < events.count; i++) {
        if (!PyArg_ParseTuple(PyList_GET_ITEM(list, i), "iI", &at[i].data.fd, &at[i].events)) {
            return NULL;
        }
    }
    bool has_failed = catch_up(self) < 0 || drain(self, &events) < 0;
    clock_updated_ms = 0; /* An update during a script skips the fence, so it must not stand in for the next one. */
    if (has_failed) {
        return NULL;
    }
    Py_RETURN_NONE;
}

/* Count an iteration, and adapt the number of events per poll to its duration. */
static int record_iteration(PyObject *self, long long took_ns) {
    Py_ssize_t events_max = int_of(FIELD(self, reactor, _events_max));
    events_max = took_ns > constants.DRAIN_TARGET_NS ? Py_MAX(events_max / 2, constants.EVENTS_PER_POLL_MIN)
                                                     : Py_MIN(events_max * 2, constants.EVENTS_PER_POLL);
    bool failed = native_store_number(&FIELD(self, reactor, _events_max), events_max) < 0
        || native_add(&FIELD(self, reactor, cycles), 1) < 0 || native_add(&FIELD(self, reactor, busy_ns), took_ns) < 0;
    return failed ? -1 : 0;
}

static bool must_yield(PyObject *self) {
    return FIELD(self, reactor, _must_yield) == Py_True;
}

PyObject *reactor__iterate_until(PyObject *self, PyObject *until_ns) {
    int epoll_fd = int_of(FIELD(self, reactor, _poller_fd));
    long long until = PyLong_AsLongLong(until_ns);
    int linger_ms = must_yield(self) ? 0 : int_of(FIELD(self, reactor, linger_ms));
    bool is_idle = false, is_due = false;
    while (!is_idle && !is_due && !PyErr_Occurred()) {
        struct epoll_event at[EVENTS_MAX];
        Events events = {.at = at};
        int events_max = int_of(FIELD(self, reactor, _events_max));
        Py_BEGIN_ALLOW_THREADS
        events.count = epoll_wait(epoll_fd, at, events_max, linger_ms);
        Py_END_ALLOW_THREADS
        if (events.count < 0 && errno != EINTR) {
            return PyErr_SetFromErrno(PyExc_OSError);
        }
        if (events.count <= 0) {
            is_idle = events.count == 0;
            PyErr_CheckSignals();
            continue;
        }
        long long started_ns = native_now_ns();
        if (drain(self, &events) < 0) {
            return NULL;
        }
        long long ended_ns = native_now_ns();
        if (record_iteration(self, ended_ns - started_ns) < 0) {
            return NULL;
        }
        is_due = ended_ns > until || must_yield(self);
    }
    return PyErr_Occurred() ? NULL : PyBool_FromLong(!is_idle);
}
