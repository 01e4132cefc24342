/* The inner loops of BITCOUNT, BITFIELD and BITOP. */

#include "../native.h"

/* Four independent sums let the CPU overlap the additions. */
#define COUNT_ALL(data, size) \
    uint64_t sums[4] = {0}; \
    Py_ssize_t at = 0; \
    for (; at + 32 <= size; at += 32) { \
        uint64_t words[4]; \
        memcpy(words, data + at, sizeof(words)); \
        for (int i = 0; i < 4; i++) { \
            sums[i] += (uint64_t)__builtin_popcountll(words[i]); \
        } \
    } \
    for (; at < size; at++) { \
        sums[0] += (uint64_t)__builtin_popcount(data[at]); \
    } \
    return sums[0] + sums[1] + sums[2] + sums[3];

static uint64_t count_portably(const unsigned char *data, Py_ssize_t size) {
    COUNT_ALL(data, size)
}

#if defined(__x86_64__)
__attribute__((target("popcnt"))) static uint64_t count_by_instruction(const unsigned char *data, Py_ssize_t size) {
    COUNT_ALL(data, size)
}
#define COUNT_ONES (__builtin_cpu_supports("popcnt") ? count_by_instruction : count_portably)
#else
#define COUNT_ONES count_portably
#endif

static PyObject *count_ones(PyObject *module, PyObject *data) {
    Py_buffer view;
    if (PyObject_GetBuffer(data, &view, PyBUF_SIMPLE) < 0) {
        return NULL;
    }
    uint64_t count = COUNT_ONES(view.buf, view.len);
    PyBuffer_Release(&view);
    return PyLong_FromUnsignedLongLong(count);
}

static PyObject *read_field(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_buffer view;
    if (count != 4 || PyObject_GetBuffer(args[0], &view, PyBUF_SIMPLE) < 0) {
        return PyErr_Format(PyExc_TypeError, "expected read_field(data, offset, bits, is_signed)");
    }
    uint64_t offset = PyLong_AsUnsignedLongLongMask(args[1]), number = 0;
    bool is_signed = args[3] == Py_True;
    for (long long i = 0, bits = int_of(args[2]); i < bits; i++, offset++) {
        bool bit = offset / 8 < (size_t)view.len && ((unsigned char *)view.buf)[offset / 8] & 128 >> offset % 8;
        number = i == 0 && is_signed && bit ? ULLONG_MAX : number << 1 | bit;
    }
    PyBuffer_Release(&view);
    return is_signed ? PyLong_FromLongLong((long long)number) : PyLong_FromUnsignedLongLong(number);
}

static PyObject *write_field(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    long long offset = count == 4 ? int_of(args[1]) : -1, bits = count == 4 ? int_of(args[2]) : -1;
    if (offset < 0 || bits < 0 || !PyByteArray_CheckExact(args[0]) || offset > Py_SIZE(args[0]) * 8 - bits) {
        return PyErr_Format(PyExc_ValueError, "expected write_field(data, offset, bits, number)");
    }
    char *data = PyByteArray_AS_STRING(args[0]);
    for (uint64_t number = (uint64_t)int_of(args[3]), at = (uint64_t)(offset + bits); at-- > (uint64_t)offset;
         number >>= 1) {
        data[at / 8] = (char)((data[at / 8] & ~(128u >> at % 8)) | (number & 1) << (7 - at % 8));
    }
    Py_RETURN_NONE;
}

enum { AND, OR, XOR, NOT, DIFF, DIFF1, ANDOR, ONE, OPERATIONS };

#define EACH_BYTE(expression) \
    for (Py_ssize_t i = 0; i < size; i++) { \
        to[i] = (unsigned char)(expression); \
    }

/* Combine one more string into the result. For ONE, `twice` collects the bits that are set in more than one string. */
static void combine(int operation, unsigned char *restrict to, unsigned char *restrict twice,
                    const unsigned char *restrict from, Py_ssize_t size, Py_ssize_t all) {
    if (operation == AND) {
        EACH_BYTE(to[i] & from[i])
        memset(to + size, 0, (size_t)(all - size));
    } else if (operation == XOR) {
        EACH_BYTE(to[i] ^ from[i])
    } else {
        if (operation == ONE) {
            for (Py_ssize_t i = 0; i < size; i++) {
                twice[i] |= to[i] & from[i];
            }
        }
        EACH_BYTE(to[i] | from[i])
    }
}

/* The last step of DIFF, DIFF1 and ANDOR: `from` is the first string, and `to` is the OR of all the others. */
static void compare_first(int operation, unsigned char *restrict to, const unsigned char *restrict from,
                          Py_ssize_t size, Py_ssize_t all) {
    if (operation == DIFF1) {
        EACH_BYTE(to[i] & ~from[i])
        return;
    }
    if (operation == DIFF) {
        EACH_BYTE(from[i] & ~to[i])
    } else {
        EACH_BYTE(from[i] & to[i])
    }
    memset(to + size, 0, (size_t)(all - size));
}

static void finish(int operation, unsigned char *restrict to, const unsigned char *restrict twice, Py_ssize_t size) {
    if (operation == NOT) {
        EACH_BYTE(~to[i])
    } else if (operation == ONE) {
        EACH_BYTE(to[i] & ~twice[i])
    }
}

static PyObject *combine_bits(PyObject *module, PyObject *args) {
    int operation;
    PyObject *values;
    Py_ssize_t all;
    if (!PyArg_ParseTuple(args, "iO!n", &operation, &PyList_Type, &values, &all)) {
        return NULL;
    }
    Py_ssize_t count = PyList_GET_SIZE(values);
    bool has_first = operation == DIFF || operation == DIFF1 || operation == ANDOR;
    PyObject *created = PyByteArray_FromStringAndSize(NULL, all);
    unsigned char *twice = operation == ONE ? PyMem_Calloc((size_t)all + 1, 1) : NULL;
    int failed = created == NULL || (operation == ONE && twice == NULL) || operation < 0 || operation >= OPERATIONS
        || count == 0;
    unsigned char *to = failed ? NULL : (unsigned char *)PyByteArray_AS_STRING(created);
    if (!failed) {
        memset(to, 0, (size_t)all);
    }
    for (Py_ssize_t n = has_first ? 1 : 0; n <= count && !failed; n++) {
        if (n == count && !has_first) {
            break;
        }
        Py_buffer view;
        if (PyObject_GetBuffer(PyList_GET_ITEM(values, n % count), &view, PyBUF_SIMPLE) < 0) {
            failed = 1;
            break;
        }
        Py_ssize_t size = view.len < all ? view.len : all;
        if (n == count) {
            compare_first(operation, to, view.buf, size, all);
        } else if (n == 0) {
            memcpy(to, view.buf, (size_t)size);
        } else {
            combine(operation, to, twice, view.buf, size, all);
        }
        PyBuffer_Release(&view);
    }
    if (!failed) {
        finish(operation, to, twice, all);
    }
    PyMem_Free(twice);
    if (failed) {
        Py_CLEAR(created);
        if (!PyErr_Occurred()) {
            PyErr_SetString(PyExc_ValueError, "expected combine_bits(operation, values, size)");
        }
    }
    return created;
}

PyMethodDef native_bits_functions[] = {
    {"combine_bits", combine_bits, METH_VARARGS},
    {"count_ones", count_ones, METH_O},
    {"read_field", (PyCFunction)read_field, METH_FASTCALL},
    {"write_field", (PyCFunction)write_field, METH_FASTCALL},
    {NULL},
};
