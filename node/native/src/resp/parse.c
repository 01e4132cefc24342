/* The fast path of request parsing: complete RESP arrays and inline commands, starting at a command boundary.

   It accepts a subset of what the strict parser (node/protocol/parser.py) accepts. It stops before a command that is
   incomplete or not in canonical form, and the strict parser continues there and reports any error. */

#include "../native.h"
#include <float.h>
#include <limits.h>
#include <string.h>

#define BULK_MIN_BYTES 6 /* `$0\r\n\r\n` */

/* Longer commands are checked for completeness before their arguments are allocated. */
#define UNCHECKED_ARGS_MAX 16

/* A short argument that equals the previous command's argument at the same index reuses that object. */
#define SHARED_MAX_BYTES 64

#define CACHED_NAMES 256

/* Return a command name. Recent names are reused, with the hash that they have cached. */
static PyObject *make_name(const char *data, Py_ssize_t size) {
    static PyObject *names[CACHED_NAMES];
    PyObject **name = &names[(size_t)(data[0] * 31 + data[size / 2] * 7 + data[size - 1] + size * 67) % CACHED_NAMES];
    return native_reuse_bytes(name, (Slice){data, size});
}

static inline PyObject *make_argument(const char *data, Py_ssize_t size, PyObject *previous, Py_ssize_t place) {
    if (place == 0 && 0 < size && size <= SHARED_MAX_BYTES) {
        return make_name(data, size);
    }
    if (previous != NULL && size <= SHARED_MAX_BYTES && place < PyList_GET_SIZE(previous)) {
        PyObject *same = PyList_GET_ITEM(previous, place);
        if (PyBytes_GET_SIZE(same) == size && memcmp(PyBytes_AS_STRING(same), data, (size_t)size) == 0) {
            Py_INCREF(same);
            return same;
        }
    }
    return PyBytes_FromStringAndSize(data, size);
}

/* Whether `count` complete arguments follow. */
static bool are_complete(const char *p, const char *end, Py_ssize_t count) {
    for (; count > 0; count--) {
        Py_ssize_t size = p < end && *p++ == '$' ? native_parse_length(&p, end, LENGTH_DIGITS_MAX) : -1;
        if (size < 0 || size + 2 > end - p) {
            return false;
        }
        p += size + 2;
    }
    return true;
}

/* Parse the command at `*at` and advance. Returns NULL, possibly with an exception set, if the fast path does not
   apply. */
static PyObject *parse_command(const char **at, const char *end, Py_ssize_t bulk_max, PyObject *previous) {
    const char *p = *at;
    if (*p++ != '*') {
        return NULL;
    }
    Py_ssize_t count = native_parse_length(&p, end, COUNT_DIGITS_MAX);
    if (count <= 0 || count * BULK_MIN_BYTES > end - p
        || (count > UNCHECKED_ARGS_MAX && !are_complete(p, end, count))) {
        return NULL;
    }
    PyObject *args = PyList_New(count);
    if (args == NULL) {
        return NULL;
    }
    for (Py_ssize_t i = 0; i < count; i++) {
        Py_ssize_t size = p < end && *p++ == '$' ? native_parse_length(&p, end, LENGTH_DIGITS_MAX) : -1;
        if (size < 0 || size > bulk_max || size + 2 > end - p) {
            Py_DECREF(args);
            return NULL;
        }
        PyObject *value = make_argument(p, size, previous, i);
        if (value == NULL) {
            Py_DECREF(args);
            return NULL;
        }
        PyList_SET_ITEM(args, i, value);
        p += size + 2;
    }
    *at = p;
    return args;
}

static inline bool is_space(char c) {
    return c == ' ' || (c >= '\t' && c <= '\r');
}

/* The same for an inline command. A blank line gives an empty list. */
static PyObject *parse_inline(const char **at, const char *end) {
    const char *p = *at;
    const char *stop = memchr(p, '\n', (size_t)(end - p));
    if (stop == NULL || stop - p > constants.INLINE_MAX_BYTES || memchr(p, '"', (size_t)(stop - p)) != NULL
        || memchr(p, '\'', (size_t)(stop - p)) != NULL || memchr(p, 0, (size_t)(stop - p)) != NULL) {
        return NULL;
    }
    PyObject *words = PyList_New(0);
    while (words != NULL) {
        while (p < stop && is_space(*p)) {
            p++;
        }
        if (p == stop) {
            *at = stop + 1;
            return words;
        }
        const char *start = p;
        while (p < stop && !is_space(*p)) {
            p++;
        }
        PyObject *word = PyBytes_FromStringAndSize(start, p - start);
        if (word == NULL || PyList_Append(words, word) < 0) {
            Py_CLEAR(words);
        }
        Py_XDECREF(word);
    }
    return NULL;
}

Py_ssize_t native_parse(const char *data, Py_ssize_t size, Py_ssize_t bulk_max, bool allows_inline,
                        PyObject *commands) {
    const char *at = data;
    const char *end = data + size;
    PyObject *previous = NULL; /* borrowed from `commands` */
    while (at < end) {
        PyObject *args = *at == '*' ? parse_command(&at, end, bulk_max, previous)
            : allows_inline         ? parse_inline(&at, end)
                                    : NULL;
        if (args == NULL) {
            if (PyErr_Occurred()) {
                return -1;
            }
            break;
        }
        if (PyList_GET_SIZE(args) == 0) {
            Py_DECREF(args);
            continue;
        }
        int failed = PyList_Append(commands, args);
        Py_DECREF(args);
        if (failed < 0) {
            return -1;
        }
        previous = args;
    }
    return at - data;
}

#define INT64_MAX_DIGITS 19

bool native_int64(const char *text, Py_ssize_t size, long long *number) {
    bool is_negative = size > 1 && *text == '-';
    text += is_negative;
    size -= is_negative;
    if (size < 1 || size > INT64_MAX_DIGITS || (*text == '0' && (size > 1 || is_negative))) {
        return false;
    }
    unsigned long long value = 0;
    for (Py_ssize_t i = 0; i < size; i++) {
        if (text[i] < '0' || text[i] > '9') {
            return false;
        }
        value = value * 10 + (unsigned long long)(text[i] - '0');
    }
    if (value > (unsigned long long)LLONG_MAX + is_negative) {
        return false;
    }
    *number = is_negative ? (long long)(0 - value) : (long long)value;
    return true;
}

static PyObject *int64(PyObject *module, PyObject *text) {
    long long number;
    bool is_number = PyBytes_CheckExact(text) ? native_int64(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), &number)
                                              : PyByteArray_CheckExact(text)
            && native_int64(PyByteArray_AS_STRING(text), PyByteArray_GET_SIZE(text), &number);
    if (!is_number) {
        Py_RETURN_NONE;
    }
    return PyLong_FromLongLong(number);
}

#define EXACT_DIGITS_MAX 15 /* a double represents every integer of this many digits exactly */

#define SIMPLE_DECIMAL_MAX_CHARS 300

static PyObject *parse_short_float(PyObject *module, PyObject *text) {
    if (!PyBytes_CheckExact(text) || PyBytes_GET_SIZE(text) > SIMPLE_DECIMAL_MAX_CHARS) {
        Py_RETURN_NONE;
    }
    const char *start = PyBytes_AS_STRING(text), *end = start + PyBytes_GET_SIZE(text);
    double number = 0, scale = 0; /* `scale` is 0 before the decimal point */
    int digits = 0;
    for (const char *p = start + (*start == '-'); p < end; p++) {
        if (*p >= '0' && *p <= '9') {
            number = number * 10 + (*p - '0');
            scale *= 10;
            digits++;
        } else if (*p != '.' || scale++ != 0) {
            Py_RETURN_NONE;
        }
    }
    if (digits == 0 || digits > EXACT_DIGITS_MAX) {
        return digits == 0 ? Py_NewRef(Py_None) : PyFloat_FromString(text);
    }
    /* Both operands are exact, so the quotient is rounded only once and equals strtod's result. */
    return PyFloat_FromDouble((*start == '-' ? -number : number) / (scale == 0 ? 1 : scale));
}

static PyObject *format_integer(PyObject *module, PyObject *number) {
    char line[NUMBER_MAX_BYTES];
    Py_ssize_t size = native_put_number(line, ':', PyLong_AsLongLong(number));
    return PyErr_Occurred() ? NULL : PyBytes_FromStringAndSize(line + 1, size - 1 - CRLF_BYTES);
}

#define DECIMAL_MAX_CHARS 64

static bool parse_long_double(PyObject *text, long double *value) {
    const char *start = PyBytes_CheckExact(text) ? PyBytes_AS_STRING(text) : "";
    size_t size = strspn(start, "0123456789.-");
    char *end = NULL;
    *value = size > 0 && size <= DECIMAL_MAX_CHARS ? strtold(start, &end) : 0;
    return end == start + size && end == start + PyBytes_GET_SIZE(text);
}

static PyObject *add_decimals(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    long double first, second;
    if (LDBL_MANT_DIG != 64 || count != 2 || !parse_long_double(args[0], &first)
        || !parse_long_double(args[1], &second)) {
        Py_RETURN_NONE;
    }
    char text[2 * DECIMAL_MAX_CHARS];
    int size = snprintf(text, sizeof text, "%.17Lf", first + second);
    while (text[--size] == '0') {
    }
    size += text[size] != '.';
    return size == 2 && memcmp(text, "-0", 2) == 0 ? PyBytes_FromString("0") : PyBytes_FromStringAndSize(text, size);
}

PyMethodDef native_parse_functions[] = {
    {"add_decimals", (PyCFunction)add_decimals, METH_FASTCALL},
    {"format_integer", format_integer, METH_O},
    {"parse_leading_options", (PyCFunction)native_parse_leading_options, METH_FASTCALL},
    {"parse_options", (PyCFunction)native_parse_options, METH_FASTCALL},
    {"int64", int64, METH_O},
    {"parse_short_float", parse_short_float, METH_O},
    {NULL},
};
