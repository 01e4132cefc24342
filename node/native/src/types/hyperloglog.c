/* The inner loops of HyperLogLog. node/values/hyperloglog.py describes the format. */

#include "../native.h"

#define HEADER_BYTES 16
#define REGISTERS 16384
#define INDEX_BITS 14
#define SEED 0xADC83B19u
#define FACTOR 0xC6A4A7935BD1E995u
#define PACKED_BYTES (REGISTERS * 6 / 8)

static uint64_t little_endian(const unsigned char *data, Py_ssize_t size) {
    uint64_t value = 0;
    while (size--) {
        value = value << 8 | data[size];
    }
    return value;
}

/* MurmurHash64A. */
static uint64_t murmur64(const unsigned char *data, Py_ssize_t size) {
    uint64_t hash = SEED ^ (uint64_t)size * FACTOR;
    for (; size >= 8; size -= 8, data += 8) {
        uint64_t part = little_endian(data, 8) * FACTOR;
        hash = (hash ^ (part ^ part >> 47) * FACTOR) * FACTOR;
    }
    if (size > 0) {
        hash = (hash ^ little_endian(data, size)) * FACTOR;
    }
    hash = (hash ^ hash >> 47) * FACTOR;
    return hash ^ hash >> 47;
}

/* Return an element's register index, and set `*value` to its run length. */
static int hash_element(PyObject *element, int *value) {
    uint64_t hash = murmur64((const unsigned char *)PyBytes_AS_STRING(element), PyBytes_GET_SIZE(element));
    *value = __builtin_ctzll(hash >> INDEX_BITS | (uint64_t)1 << (64 - INDEX_BITS)) + 1;
    return (int)(hash & (REGISTERS - 1));
}

static PyObject *register_of(PyObject *module, PyObject *element) {
    if (!PyBytes_CheckExact(element)) {
        PyErr_SetString(PyExc_TypeError, "element must be bytes");
        return NULL;
    }
    int value, at = hash_element(element, &value);
    return Py_BuildValue("(ii)", at, value);
}

/* Raise a register to `number`. Returns whether it was lower. */
static bool raise_to(unsigned char *registers, int at, unsigned number) {
    unsigned char *data = registers + at * 6 / 8;
    unsigned shift = at * 6 % 8;
    bool is_split = shift > 2; /* avoids reading past the last register */
    unsigned both = data[0] | (is_split ? (unsigned)data[1] << 8 : 0);
    if ((both >> shift & 63) >= number) {
        return false;
    }
    both = (both & ~(63u << shift)) | number << shift;
    data[0] = (unsigned char)both;
    if (is_split) {
        data[1] = (unsigned char)(both >> 8);
    }
    return true;
}

static PyObject *add_dense(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyByteArray_CheckExact(args[0]) || !PyBytes_CheckExact(args[1])) {
        PyErr_SetString(PyExc_TypeError, "expected add_dense(bytearray, bytes)");
        return NULL;
    }
    unsigned char *data = (unsigned char *)PyByteArray_AS_STRING(args[0]);
    if (PyByteArray_GET_SIZE(args[0]) != HEADER_BYTES + PACKED_BYTES || memcmp(data, "HYLL", 5) != 0) {
        Py_RETURN_NONE; /* the comparison includes the encoding byte, 0 for dense */
    }
    int value, at = hash_element(args[1], &value);
    if (!raise_to(data + HEADER_BYTES, at, (unsigned)value)) {
        Py_RETURN_FALSE;
    }
    data[HEADER_BYTES - 1] |= 0x80;
    Py_RETURN_TRUE;
}

static PyObject *raise_dense(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    long at = count == 3 ? PyLong_AsLong(args[1]) : -1, number = count == 3 ? PyLong_AsLong(args[2]) : -1;
    if (at < 0 || at >= REGISTERS || number < 0 || number > 63 || !PyByteArray_CheckExact(args[0])
        || PyByteArray_GET_SIZE(args[0]) != HEADER_BYTES + PACKED_BYTES) {
        PyErr_SetString(PyExc_ValueError, "expected raise_dense(dense, register, number)");
        return NULL;
    }
    unsigned char *registers = (unsigned char *)PyByteArray_AS_STRING(args[0]) + HEADER_BYTES;
    return PyBool_FromLong(raise_to(registers, (int)at, (unsigned)number));
}

/* Decode the sparse opcode at `*at` and advance. Returns its number of registers, or 0 if it is truncated. */
static long next_run(const unsigned char *data, Py_ssize_t size, Py_ssize_t *at, unsigned *number) {
    unsigned char code = data[(*at)++];
    *number = 0;
    if (code & 0x80) {
        *number = (code >> 2 & 31) + 1;
        return (code & 3) + 1;
    }
    if (!(code & 0x40)) {
        return code + 1;
    }
    return *at == size ? 0 : ((code & 63) << 8 | data[(*at)++]) + 1;
}

static PyObject *find_run(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    long wanted = count == 2 ? PyLong_AsLong(args[1]) : -1;
    if (wanted < 0 || !PyByteArray_CheckExact(args[0])) {
        PyErr_SetString(PyExc_ValueError, "expected find_run(sparse, register)");
        return NULL;
    }
    const unsigned char *data = (const unsigned char *)PyByteArray_AS_STRING(args[0]);
    Py_ssize_t size = PyByteArray_GET_SIZE(args[0]), before = 0;
    long first = 0;
    for (Py_ssize_t at = HEADER_BYTES; at < size;) {
        Py_ssize_t start = at;
        unsigned number;
        long length = next_run(data, size, &at, &number);
        if (length == 0) {
            break;
        }
        if (wanted < first + length) {
            return Py_BuildValue("(nln)", start, first, before);
        }
        first += length;
        before = start;
    }
    Py_RETURN_NONE;
}

static PyObject *unpacked_registers(PyObject *module, PyObject *packed) {
    Py_buffer view;
    if (PyObject_GetBuffer(packed, &view, PyBUF_SIMPLE) < 0) {
        return NULL;
    }
    PyObject *unpacked = NULL;
    if (view.len != PACKED_BYTES) {
        PyErr_SetString(PyExc_ValueError, "wrong size for packed registers");
    } else if ((unpacked = PyBytes_FromStringAndSize(NULL, REGISTERS)) != NULL) {
        unsigned char *to = (unsigned char *)PyBytes_AS_STRING(unpacked);
        const unsigned char *from = view.buf;
        for (Py_ssize_t i = 0; i < REGISTERS; i += 4, from += 3) {
            uint32_t four = from[0] | (uint32_t)from[1] << 8 | (uint32_t)from[2] << 16;
            to[i] = four & 63;
            to[i + 1] = four >> 6 & 63;
            to[i + 2] = four >> 12 & 63;
            to[i + 3] = four >> 18 & 63;
        }
    }
    PyBuffer_Release(&view);
    return unpacked;
}

static bool are_registers(PyObject *value) {
    return PyBytes_CheckExact(value) && PyBytes_GET_SIZE(value) == REGISTERS;
}

static PyObject *run_registers(PyObject *module, PyObject *runs) {
    Py_buffer view;
    if (PyObject_GetBuffer(runs, &view, PyBUF_SIMPLE) < 0) {
        return NULL;
    }
    PyObject *found = PyBytes_FromStringAndSize(NULL, REGISTERS);
    long filled = 0;
    for (Py_ssize_t at = 0; found != NULL && at < view.len;) {
        unsigned number;
        long length = next_run(view.buf, view.len, &at, &number);
        if (length == 0 || filled + length > REGISTERS) {
            filled = -1;
            break;
        }
        memset(PyBytes_AS_STRING(found) + filled, (int)number, (size_t)length);
        filled += length;
    }
    PyBuffer_Release(&view);
    if (found != NULL && filled != REGISTERS) {
        Py_DECREF(found);
        Py_RETURN_NONE;
    }
    return found;
}

static PyObject *packed_registers(PyObject *module, PyObject *registers) {
    if (!are_registers(registers)) {
        PyErr_SetString(PyExc_ValueError, "expected packed_registers(registers)");
        return NULL;
    }
    PyObject *packed = PyBytes_FromStringAndSize(NULL, PACKED_BYTES);
    if (packed != NULL) {
        unsigned char *to = (unsigned char *)PyBytes_AS_STRING(packed);
        const unsigned char *from = (const unsigned char *)PyBytes_AS_STRING(registers);
        for (int i = 0; i < REGISTERS; i += 4, to += 3) {
            uint32_t four =
                from[i] | (uint32_t)from[i + 1] << 6 | (uint32_t)from[i + 2] << 12 | (uint32_t)from[i + 3] << 18;
            to[0] = (unsigned char)four;
            to[1] = (unsigned char)(four >> 8);
            to[2] = (unsigned char)(four >> 16);
        }
    }
    return packed;
}

static PyObject *register_union(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !are_registers(args[0]) || !are_registers(args[1])) {
        PyErr_SetString(PyExc_ValueError, "expected register_union(registers, registers)");
        return NULL;
    }
    PyObject *united = PyBytes_FromStringAndSize(NULL, REGISTERS);
    if (united != NULL) {
        unsigned char *to = (unsigned char *)PyBytes_AS_STRING(united);
        const unsigned char *first = (const unsigned char *)PyBytes_AS_STRING(args[0]);
        const unsigned char *second = (const unsigned char *)PyBytes_AS_STRING(args[1]);
        for (int i = 0; i < REGISTERS; i++) {
            to[i] = first[i] > second[i] ? first[i] : second[i];
        }
    }
    return united;
}

static PyObject *register_counts(PyObject *module, PyObject *registers) {
    if (!are_registers(registers)) {
        PyErr_SetString(PyExc_ValueError, "expected register_counts(registers)");
        return NULL;
    }
    long counts[256] = {0};
    const unsigned char *data = (const unsigned char *)PyBytes_AS_STRING(registers);
    for (int i = 0; i < REGISTERS; i++) {
        counts[data[i]]++;
    }
    PyObject *found = PyList_New(64 - INDEX_BITS + 2);
    for (Py_ssize_t i = 0; found != NULL && i < PyList_GET_SIZE(found); i++) {
        PyObject *number = PyLong_FromLong(counts[i]);
        if (number == NULL) {
            Py_CLEAR(found);
        } else {
            PyList_SET_ITEM(found, i, number);
        }
    }
    return found;
}

PyMethodDef native_hyperloglog_functions[] = {
    {"add_dense", (PyCFunction)add_dense, METH_FASTCALL},
    {"find_run", (PyCFunction)find_run, METH_FASTCALL},
    {"packed_registers", packed_registers, METH_O},
    {"raise_dense", (PyCFunction)raise_dense, METH_FASTCALL},
    {"register_counts", register_counts, METH_O},
    {"register_union", (PyCFunction)register_union, METH_FASTCALL},
    {"register_of", register_of, METH_O},
    {"run_registers", run_registers, METH_O},
    {"unpacked_registers", unpacked_registers, METH_O},
    {NULL},
};
