/* Incremental parsing of requests that arrive in several reads (node/resp/parser.py).

   State is kept in the strict parser's slots, so that it can take over at any point: for non-canonical input, or when a
   command's first line is split. big_arg.c handles large arguments. */

#include "native.h"

#define LINE_MAX_BYTES 16 /* longer than `$4294967296\r\n` */

/* A working copy of the parser's slots. */
typedef struct {
    PyObject *parser;
    PyObject *args, *buffer; /* borrowed */
    Py_ssize_t args_bytes, remaining, bulk_bytes, bulk_max;
} Open;

static Py_ssize_t number(PyObject *slot) {
    return slot == NULL ? -1 : PyLong_AsSsize_t(slot);
}

static bool open_parser(PyObject *parser, Open *open) {
    *open = (Open){
        .parser = parser,
        .args = FIELD(parser, parser, _args),
        .buffer = FIELD(parser, parser, _buffer),
        .args_bytes = number(FIELD(parser, parser, _args_bytes)),
        .remaining = number(FIELD(parser, parser, _remaining)),
        .bulk_bytes = number(FIELD(parser, parser, _bulk_bytes)),
        .bulk_max = number(FIELD(parser, parser, bulk_max_bytes)),
    };
    return !PyErr_Occurred() && FIELD(parser, parser, authenticated) == Py_True && FIELD(parser, parser, error) == Py_None
        && FIELD(parser, parser, _large) == Py_None && open->args != NULL && PyList_CheckExact(open->args)
        && open->buffer != NULL && PyByteArray_CheckExact(open->buffer);
}

static int keep_state(const Open *open, Py_ssize_t tail_bytes) {
    PyObject *parser = open->parser;
    return native_store_number(&FIELD(parser, parser, _args_bytes), open->args_bytes) < 0
            || native_store_number(&FIELD(parser, parser, _remaining), open->remaining) < 0
            || native_store_number(&FIELD(parser, parser, _bulk_bytes), open->bulk_bytes) < 0
            || native_store_number(&FIELD(parser, parser, tail_bytes), tail_bytes) < 0
            || native_store_number(&FIELD(parser, parser, pending_bytes), open->args_bytes + PyByteArray_GET_SIZE(open->buffer)) < 0
        ? -1 : 0;
}

/* Append a complete argument. Steals `value`. */
static int take_argument(Open *open, PyObject *value) {
    int failed = value == NULL || PyList_Append(open->args, value) < 0;
    Py_XDECREF(value);
    open->args_bytes += open->bulk_bytes;
    open->bulk_bytes = -1;
    open->remaining--;
    return failed ? -1 : 0;
}

/* Try to complete the length line that starts in the buffer. Returns 1 if it is complete, else 0. */
static int join_length(Open *open, const char **at, const char *end) {
    Py_ssize_t held = PyByteArray_GET_SIZE(open->buffer);
    if (held >= LINE_MAX_BYTES) {
        return 0;
    }
    char line[2 * LINE_MAX_BYTES];
    Py_ssize_t more = end - *at < LINE_MAX_BYTES ? end - *at : LINE_MAX_BYTES;
    memcpy(line, PyByteArray_AS_STRING(open->buffer), (size_t)held);
    memcpy(line + held, *at, (size_t)more);
    const char *p = line + 1;
    Py_ssize_t size = line[0] == '$' ? native_length(&p, line + held + more, LENGTH_DIGITS_MAX) : -1;
    if (size < 0 || size > open->bulk_max) {
        return 0;
    }
    open->bulk_bytes = size;
    *at += p - line - held;
    return PyByteArray_Resize(open->buffer, 0) < 0 ? -1 : 1;
}

/* Try to complete the argument that starts in the buffer. Returns 1 if it is complete, else 0. */
static int join_argument(Open *open, const char **at, const char *end) {
    Py_ssize_t held = PyByteArray_GET_SIZE(open->buffer);
    Py_ssize_t missing = open->bulk_bytes + LINE_END_BYTES - held;
    if (missing > end - *at) {
        int failed = native_append(open->buffer, *at, end - *at);
        *at = end;
        return failed < 0 ? -1 : 0;
    }
    PyObject *value = PyBytes_FromStringAndSize(NULL, open->bulk_bytes);
    if (value != NULL) {
        Py_ssize_t first = held < open->bulk_bytes ? held : open->bulk_bytes;
        memcpy(PyBytes_AS_STRING(value), PyByteArray_AS_STRING(open->buffer), (size_t)first);
        memcpy(PyBytes_AS_STRING(value) + first, *at, (size_t)(open->bulk_bytes - first));
    }
    *at += missing;
    return take_argument(open, value) < 0 || PyByteArray_Resize(open->buffer, 0) < 0 ? -1 : 1;
}

/* Consume the complete arguments, and the length line of the next one if it has arrived. */
static int take_arguments(Open *open, const char **at, const char *end) {
    while (open->remaining > 0) {
        if (open->bulk_bytes < 0) {
            const char *p = *at;
            Py_ssize_t size = p < end && *p++ == '$' ? native_length(&p, end, LENGTH_DIGITS_MAX) : -1;
            if (size < 0 || size > open->bulk_max) {
                return 0;
            }
            open->bulk_bytes = size;
            *at = p;
        }
        if (open->bulk_bytes + LINE_END_BYTES > end - *at) {
            return 0;
        }
        const char *start = *at;
        *at += open->bulk_bytes + LINE_END_BYTES;
        if (take_argument(open, PyBytes_FromStringAndSize(start, open->bulk_bytes)) < 0) {
            return -1;
        }
    }
    return 0;
}

static int go_on(Open *open, const char **at, const char *end) {
    if (PyByteArray_GET_SIZE(open->buffer) > 0) {
        int joined = open->bulk_bytes < 0 ? join_length(open, at, end) : join_argument(open, at, end);
        if (joined <= 0) {
            return joined;
        }
    }
    return take_arguments(open, at, end);
}

static int finish(Open *open, PyObject *commands) {
    PyObject *next = PyList_New(0);
    if (next == NULL || PyList_Append(commands, open->args) < 0) {
        Py_XDECREF(next);
        return -1;
    }
    store(&FIELD(open->parser, parser, _args), next);
    open->args = next;
    open->args_bytes = 0;
    return 0;
}

/* Consume the array header of an incomplete command. */
static void begin(Open *open, const char **at, const char *end) {
    const char *p = *at;
    Py_ssize_t count = p < end && *p++ == '*' ? native_length(&p, end, COUNT_DIGITS_MAX) : -1;
    if (count > 0) {
        open->remaining = count;
        *at = p;
    }
}

/* Whether the remaining input is a partial argument or length line that can be buffered. */
static bool may_wait(const Open *open, const char *at, const char *end) {
    if (open->remaining == 0 || PyByteArray_GET_SIZE(open->buffer) > 0) {
        return false;
    }
    const char *line_end = open->bulk_bytes < 0 ? memchr(at, '\r', (size_t)(end - at)) : NULL;
    return open->bulk_bytes >= 0 || ((line_end == NULL || line_end + 1 == end) && end - at < LINE_MAX_BYTES);
}

Py_ssize_t native_feed(PyObject *parser, const char *data, Py_ssize_t size, PyObject *commands, bool receives) {
    Open open;
    if (!open_parser(parser, &open) || (open.remaining == 0 && PyByteArray_GET_SIZE(open.buffer) > 0)) {
        return PyErr_Occurred() ? -1 : 0;
    }
    const char *at = data, *end = data + size;
    Py_ssize_t tail_bytes = number(FIELD(parser, parser, tail_bytes));
    if (open.remaining > 0) {
        if (go_on(&open, &at, end) < 0 || (open.remaining == 0 && finish(&open, commands) < 0)) {
            return -1;
        }
        tail_bytes = open.remaining == 0 ? 0 : tail_bytes + (at - data);
    }
    if (open.remaining == 0) {
        Py_ssize_t whole = native_parse(at, end - at, open.bulk_max, FIELD(parser, parser, takes_lines) == Py_True, commands);
        if (whole < 0) {
            return -1;
        }
        const char *start = at += whole;
        begin(&open, &at, end);
        if (take_arguments(&open, &at, end) < 0) {
            return -1;
        }
        tail_bytes = at - start;
    }
    if (at < end && may_wait(&open, at, end)) {
        if (receives && native_is_large(open.bulk_bytes)) {
            return keep_state(&open, tail_bytes) < 0 || native_keep_large(parser, at, end - at) < 0 ? -1 : size;
        }
        if (native_append(open.buffer, at, end - at) < 0) {
            return -1;
        }
        tail_bytes += end - at;
        at = end;
    }
    return keep_state(&open, tail_bytes) < 0 ? -1 : at - data;
}

PyObject *native_feed_strictly(PyObject *parser, const char *rest, Py_ssize_t size) {
    /* Return to the fast path only after a command whose first line was split. Doing so after every unusual command
       could recurse without bound. */
    bool is_cut = is_zero(FIELD(parser, parser, _remaining)) && PyByteArray_GET_SIZE(FIELD(parser, parser, _buffer)) > 0;
    PyObject *data = PyBytes_FromStringAndSize(rest, size);
    PyObject *commands = data == NULL ? NULL : native_call(parser, name__feed_strict, data, is_cut ? Py_True : Py_False);
    Py_XDECREF(data);
    return commands;
}

PyObject *parser_feed(PyObject *self, PyObject *data) {
    PyObject *commands = PyBytes_CheckExact(data) ? PyList_New(0) : NULL;
    if (commands == NULL) {
        return PyErr_Occurred() ? NULL : native_apply(ORIGINAL(parser_feed), self, data, NULL);
    }
    Py_ssize_t size = PyBytes_GET_SIZE(data);
    Py_ssize_t end = native_feed(self, PyBytes_AS_STRING(data), size, commands, false);
    if (end == 0 && size > 0) {
        Py_DECREF(commands);
        return native_apply(ORIGINAL(parser_feed), self, data, NULL);
    }
    if (end >= 0 && end < size) {
        PyObject *more = native_feed_strictly(self, PyBytes_AS_STRING(data) + end, size - end);
        PyObject *all = more == NULL ? NULL : PySequence_InPlaceConcat(commands, more);
        Py_XDECREF(more);
        Py_DECREF(commands);
        return all;
    }
    if (end < 0) {
        Py_CLEAR(commands);
    }
    return commands;
}
