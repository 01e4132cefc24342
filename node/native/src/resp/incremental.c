/* Incremental parsing of requests that arrive in several reads (node/protocol/parser.py).

   State is kept in the strict parser's slots, so that it can take over at any point: for non-canonical input, or when a
   command's first line is split. big_arg.c handles large arguments. */

#include "../native.h"

#define LINE_MAX_BYTES 16 /* longer than `$4294967296\r\n` */

/* A working copy of the parser's slots. */
typedef struct {
    PyObject *parser;
    PyObject *args, *buffer; /* borrowed */
    Py_ssize_t args_bytes, remaining, bulk_bytes, bulk_max;
} ParserState;

static Py_ssize_t number(PyObject *slot) {
    return slot == NULL ? -1 : PyLong_AsSsize_t(slot);
}

static bool open_parser(PyObject *parser, ParserState *state) {
    *state = (ParserState){
        .parser = parser,
        .args = FIELD(parser, parser, _args),
        .buffer = FIELD(parser, parser, _buffer),
        .args_bytes = number(FIELD(parser, parser, _args_bytes)),
        .remaining = number(FIELD(parser, parser, _remaining)),
        .bulk_bytes = number(FIELD(parser, parser, _bulk_bytes)),
        .bulk_max = number(FIELD(parser, parser, bulk_max_bytes)),
    };
    return !PyErr_Occurred() && FIELD(parser, parser, authenticated) == Py_True
        && FIELD(parser, parser, error) == Py_None && FIELD(parser, parser, _large) == Py_None && state->args != NULL
        && PyList_CheckExact(state->args) && state->buffer != NULL && PyByteArray_CheckExact(state->buffer);
}

static int save_state(const ParserState *state, Py_ssize_t tail_bytes) {
    PyObject *parser = state->parser;
    return native_store_number(&FIELD(parser, parser, _args_bytes), state->args_bytes) < 0
            || native_store_number(&FIELD(parser, parser, _remaining), state->remaining) < 0
            || native_store_number(&FIELD(parser, parser, _bulk_bytes), state->bulk_bytes) < 0
            || native_store_number(&FIELD(parser, parser, tail_bytes), tail_bytes) < 0
            || native_store_number(&FIELD(parser, parser, pending_bytes),
                                   state->args_bytes + PyByteArray_GET_SIZE(state->buffer))
                < 0
        ? -1
        : 0;
}

/* Append a complete argument. Steals `value`. */
static int take_argument(ParserState *state, PyObject *value) {
    int failed = value == NULL || PyList_Append(state->args, value) < 0;
    Py_XDECREF(value);
    state->args_bytes += state->bulk_bytes;
    state->bulk_bytes = -1;
    state->remaining--;
    return failed ? -1 : 0;
}

/* Try to complete the length line that starts in the buffer. Returns 1 if it is complete, else 0. */
static int join_length(ParserState *state, const char **at, const char *end) {
    Py_ssize_t held = PyByteArray_GET_SIZE(state->buffer);
    if (held >= LINE_MAX_BYTES) {
        return 0;
    }
    char line[2 * LINE_MAX_BYTES];
    Py_ssize_t more = end - *at < LINE_MAX_BYTES ? end - *at : LINE_MAX_BYTES;
    memcpy(line, PyByteArray_AS_STRING(state->buffer), (size_t)held);
    memcpy(line + held, *at, (size_t)more);
    const char *p = line + 1;
    Py_ssize_t size = line[0] == '$' ? native_parse_length(&p, line + held + more, LENGTH_DIGITS_MAX) : -1;
    if (size < 0 || size > state->bulk_max) {
        return 0;
    }
    state->bulk_bytes = size;
    *at += p - line - held;
    return PyByteArray_Resize(state->buffer, 0) < 0 ? -1 : 1;
}

/* Try to complete the argument that starts in the buffer. Returns 1 if it is complete, else 0. */
static int join_argument(ParserState *state, const char **at, const char *end) {
    Py_ssize_t held = PyByteArray_GET_SIZE(state->buffer);
    Py_ssize_t missing = state->bulk_bytes + CRLF_BYTES - held;
    if (missing > end - *at) {
        int failed = native_append(state->buffer, (Slice){*at, end - *at}, 0);
        *at = end;
        return failed < 0 ? -1 : 0;
    }
    PyObject *value = PyBytes_FromStringAndSize(NULL, state->bulk_bytes);
    if (value != NULL) {
        Py_ssize_t first = held < state->bulk_bytes ? held : state->bulk_bytes;
        memcpy(PyBytes_AS_STRING(value), PyByteArray_AS_STRING(state->buffer), (size_t)first);
        memcpy(PyBytes_AS_STRING(value) + first, *at, (size_t)(state->bulk_bytes - first));
    }
    *at += missing;
    return take_argument(state, value) < 0 || PyByteArray_Resize(state->buffer, 0) < 0 ? -1 : 1;
}

/* Consume the complete arguments, and the length line of the next one if it has arrived. */
static int take_arguments(ParserState *state, const char **at, const char *end) {
    while (state->remaining > 0) {
        if (state->bulk_bytes < 0) {
            const char *p = *at;
            Py_ssize_t size = p < end && *p++ == '$' ? native_parse_length(&p, end, LENGTH_DIGITS_MAX) : -1;
            if (size < 0 || size > state->bulk_max) {
                return 0;
            }
            state->bulk_bytes = size;
            *at = p;
        }
        if (state->bulk_bytes + CRLF_BYTES > end - *at) {
            return 0;
        }
        const char *start = *at;
        *at += state->bulk_bytes + CRLF_BYTES;
        if (take_argument(state, PyBytes_FromStringAndSize(start, state->bulk_bytes)) < 0) {
            return -1;
        }
    }
    return 0;
}

static int resume(ParserState *state, const char **at, const char *end) {
    if (PyByteArray_GET_SIZE(state->buffer) > 0) {
        int joined = state->bulk_bytes < 0 ? join_length(state, at, end) : join_argument(state, at, end);
        if (joined <= 0) {
            return joined;
        }
    }
    return take_arguments(state, at, end);
}

static int finish(ParserState *state, PyObject *commands) {
    PyObject *next = PyList_New(0);
    if (next == NULL || PyList_Append(commands, state->args) < 0) {
        Py_XDECREF(next);
        return -1;
    }
    store(&FIELD(state->parser, parser, _args), next);
    state->args = next;
    state->args_bytes = 0;
    return 0;
}

/* Consume the array header of an incomplete command. */
static void begin(ParserState *state, const char **at, const char *end) {
    const char *p = *at;
    Py_ssize_t count = p < end && *p++ == '*' ? native_parse_length(&p, end, COUNT_DIGITS_MAX) : -1;
    if (count > 0) {
        state->remaining = count;
        *at = p;
    }
}

/* Whether the remaining input is a partial argument or length line that can be buffered. */
static bool can_buffer(const ParserState *state, const char *at, const char *end) {
    if (state->remaining == 0 || PyByteArray_GET_SIZE(state->buffer) > 0) {
        return false;
    }
    const char *line_end = state->bulk_bytes < 0 ? memchr(at, '\r', (size_t)(end - at)) : NULL;
    return state->bulk_bytes >= 0 || ((line_end == NULL || line_end + 1 == end) && end - at < LINE_MAX_BYTES);
}

Py_ssize_t native_feed(PyObject *parser, const char *data, Py_ssize_t size, PyObject *commands, bool receives) {
    ParserState state;
    if (!open_parser(parser, &state) || (state.remaining == 0 && PyByteArray_GET_SIZE(state.buffer) > 0)) {
        return PyErr_Occurred() ? -1 : 0;
    }
    const char *at = data, *end = data + size;
    Py_ssize_t tail_bytes = number(FIELD(parser, parser, tail_bytes));
    if (state.remaining > 0) {
        if (resume(&state, &at, end) < 0 || (state.remaining == 0 && finish(&state, commands) < 0)) {
            return -1;
        }
        tail_bytes = state.remaining == 0 ? 0 : tail_bytes + (at - data);
    }
    if (state.remaining == 0) {
        Py_ssize_t consumed =
            native_parse(at, end - at, state.bulk_max, FIELD(parser, parser, allows_inline) == Py_True, commands);
        if (consumed < 0) {
            return -1;
        }
        const char *start = at += consumed;
        begin(&state, &at, end);
        if (take_arguments(&state, &at, end) < 0) {
            return -1;
        }
        tail_bytes = at - start;
    }
    if (at < end && can_buffer(&state, at, end)) {
        if (receives && native_is_large(state.bulk_bytes)) {
            return save_state(&state, tail_bytes) < 0 || native_begin_large(parser, at, end - at) < 0 ? -1 : size;
        }
        if (native_append(state.buffer, (Slice){at, end - at}, 0) < 0) {
            return -1;
        }
        tail_bytes += end - at;
        at = end;
    }
    return save_state(&state, tail_bytes) < 0 ? -1 : at - data;
}

PyObject *native_feed_strict(PyObject *parser, const char *rest, Py_ssize_t size) {
    /* Return to the fast path only after a command whose first line was split. Doing so after every unusual command
       could recurse without bound. */
    bool is_cut =
        is_zero(FIELD(parser, parser, _remaining)) && PyByteArray_GET_SIZE(FIELD(parser, parser, _buffer)) > 0;
    PyObject *data = PyBytes_FromStringAndSize(rest, size);
    PyObject *commands =
        data == NULL ? NULL : native_call(parser, name__feed_strict, data, is_cut ? Py_True : Py_False);
    Py_XDECREF(data);
    return commands;
}

PyObject *parser_feed(PyObject *self, PyObject *data) {
    PyObject *commands = PyBytes_CheckExact(data) ? PyList_New(0) : NULL;
    if (commands == NULL) {
        return PyErr_Occurred() ? NULL : native_fallback(ORIGINAL(parser_feed), self, data, NULL);
    }
    Py_ssize_t size = PyBytes_GET_SIZE(data);
    Py_ssize_t end = native_feed(self, PyBytes_AS_STRING(data), size, commands, false);
    if (end == 0 && size > 0) {
        Py_DECREF(commands);
        return native_fallback(ORIGINAL(parser_feed), self, data, NULL);
    }
    if (end >= 0 && end < size) {
        PyObject *more = native_feed_strict(self, PyBytes_AS_STRING(data) + end, size - end);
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
