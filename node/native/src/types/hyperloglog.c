/* The inner loops of HyperLogLog. node/storage/types/hyperloglog/value.py describes the format. */

#include "../native.h"
#include <math.h>

#define HEADER_BYTES 16
#define REGISTERS 16384
#define INDEX_BITS 14
#define HASH_BITS (64 - INDEX_BITS)
#define ALPHA 0.721347520444481703680
#define SEED 0xADC83B19u
#define FACTOR 0xC6A4A7935BD1E995u
#define PACKED_BYTES (REGISTERS * 6 / 8)
#define SPARSE_VALUE_MAX 32
#define MERGE_RUNS 5
#define LANES 4 /* separate histograms, so that an increment need not wait for the previous one */
#define STRIDE 64 /* registers that are compared at once */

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

static PyObject *register_of(PyObject *module, PyObject *element) {
    if (!PyBytes_CheckExact(element)) {
        return PyErr_Format(PyExc_TypeError, "element must be bytes");
    }
    uint64_t hash = murmur64((const unsigned char *)PyBytes_AS_STRING(element), PyBytes_GET_SIZE(element));
    int value = __builtin_ctzll(hash >> INDEX_BITS | (uint64_t)1 << HASH_BITS) + 1;
    return native_pair(PyLong_FromLong(hash & (REGISTERS - 1)), PyLong_FromLong(value));
}

static bool is_dense(const void *value, Py_ssize_t size) {
    return size == HEADER_BYTES + PACKED_BYTES && memcmp(value, "HYLL\0", 5) == 0;
}

/* Raise a register to `number`. Returns whether it was lower. */
static bool raise_dense(unsigned char *registers, int at, unsigned number) {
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

/* Decode the sparse opcode at `*at` and advance. Returns its number of registers, or 0 if it is truncated. */
static inline long next_run(const unsigned char *data, Py_ssize_t size, Py_ssize_t *at, unsigned *number) {
    unsigned code = data[(*at)++], is_value = code >> 7;
    *number = is_value * ((code >> 2 & 31) + 1); /* a branch would often be mispredicted */
    if (code >> 6 != 1) {
        return (code & 63 >> 4 * is_value) + 1;
    }
    return *at == size ? 0 : ((code & 63) << 8 | data[(*at)++]) + 1;
}

/* Encode a run, unless it is empty, and return its end. */
static unsigned char *put_run(unsigned char *at, unsigned number, long length) {
    if (length > 64) {
        *at++ = (unsigned char)(0x40 | (length - 1) >> 8);
    }
    if (length > 0) {
        *at++ = (unsigned char)((number > 0 ? 0x80 | (number - 1) << 2 : 0) | (length - 1));
    }
    return at;
}

/* Merge adjacent runs of the same value, among the first few from offset `at`. Returns the new size. */
static Py_ssize_t merge_runs(unsigned char *data, Py_ssize_t size, Py_ssize_t at) {
    for (int i = 0; i < MERGE_RUNS && at + 1 < size; i++) {
        if (data[at] & 0x80 && data[at] >> 2 == data[at + 1] >> 2 && (data[at] & 3) + (data[at + 1] & 3) < 3) {
            data[at + 1] += (data[at] & 3) + 1;
            size--;
            memmove(data + at, data + at + 1, (size_t)(size - at));
        } else {
            at += data[at] >> 6 == 1 ? 2 : 1;
        }
    }
    return size;
}

static PyObject *raise_sparse(PyObject *value, long wanted, unsigned number, Py_ssize_t max_bytes) {
    unsigned char *data = (unsigned char *)PyByteArray_AS_STRING(value), runs[5];
    Py_ssize_t size = PyByteArray_GET_SIZE(value), before, start = HEADER_BYTES, end = HEADER_BYTES;
    long stop = 0, length;
    unsigned present;
    do {
        before = start;
        start = end;
        if (end == size || (length = next_run(data, size, &end, &present)) == 0) {
            Py_RETURN_NONE;
        }
        stop += length;
    } while (stop <= wanted);
    if (present >= number) {
        Py_RETURN_FALSE;
    }
    unsigned char *middle = put_run(runs, present, wanted - (stop - length));
    Py_ssize_t added = put_run(put_run(middle, number, 1), present, stop - wanted - 1) - runs;
    Py_ssize_t grown = size + added - (end - start);
    if (grown > size && grown > max_bytes) {
        Py_RETURN_NONE;
    }
    if (PyByteArray_Resize(value, Py_MAX(size, grown)) < 0) {
        return NULL;
    }
    data = (unsigned char *)PyByteArray_AS_STRING(value);
    memmove(data + start + added, data + end, (size_t)(size - end));
    memcpy(data + start, runs, (size_t)added);
    return PyByteArray_Resize(value, merge_runs(data, grown, before)) < 0 ? NULL : Py_NewRef(Py_True);
}

static PyObject *raise_in_place(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    long at = count == 4 ? int_of(args[1]) : -1, number = count == 4 ? int_of(args[2]) : -1;
    Py_ssize_t max_bytes = count == 4 ? int_of(args[3]) : -1;
    if (at < 0 || at >= REGISTERS || number < 0 || number > 63 || max_bytes < 0 || !PyByteArray_CheckExact(args[0])) {
        return PyErr_Format(PyExc_ValueError, "expected raise_in_place(value, register, number, sparse_max_bytes)");
    }
    unsigned char *data = (unsigned char *)PyByteArray_AS_STRING(args[0]);
    Py_ssize_t size = PyByteArray_GET_SIZE(args[0]);
    if (is_dense(data, size)) {
        return PyBool_FromLong(raise_dense(data + HEADER_BYTES, (int)at, (unsigned)number));
    }
    bool fits = size >= HEADER_BYTES && memcmp(data, "HYLL\1", 5) == 0 && number <= SPARSE_VALUE_MAX;
    return fits ? raise_sparse(args[0], at, (unsigned)number, max_bytes) : Py_NewRef(Py_None);
}

/* Spread each six bytes over eight. Each load starts two bytes early, so that the last one stays within the value. */
static void unpack_dense(const unsigned char *restrict from, unsigned char *restrict to) {
    for (Py_ssize_t i = 0; i < REGISTERS; i += 8, from += 6) {
        uint64_t bits;
        memcpy(&bits, from - 2, sizeof bits);
        bits = (bits >> 16 & 0xFFFFFF) | bits >> 40 << 32;
        bits = (bits & 0x00000FFF00000FFF) | (bits << 4 & 0x0FFF00000FFF0000);
        bits = (bits & 0x003F003F003F003F) | (bits << 2 & 0x3F003F003F003F00);
        memcpy(to + i, &bits, sizeof bits);
    }
}

/* Expand runs into `registers`. Returns whether they are valid. */
static bool read_sparse(const Py_buffer *value, unsigned char *registers) {
    long filled = 0;
    for (Py_ssize_t at = HEADER_BYTES; at < value->len;) {
        unsigned number;
        long length = next_run(value->buf, value->len, &at, &number);
        if (length == 0 || filled + length > REGISTERS) {
            return false;
        }
        memset(registers + filled, (int)number, (size_t)length);
        filled += length;
    }
    return filled == REGISTERS;
}

static PyObject *unpacked_registers(PyObject *module, PyObject *value) {
    Py_buffer view;
    if (PyObject_GetBuffer(value, &view, PyBUF_SIMPLE) < 0) {
        return NULL;
    }
    PyObject *found = PyBytes_FromStringAndSize(NULL, REGISTERS);
    if (found != NULL && is_dense(view.buf, view.len)) {
        unpack_dense((unsigned char *)view.buf + HEADER_BYTES, (unsigned char *)PyBytes_AS_STRING(found));
    } else if (found != NULL && !read_sparse(&view, (unsigned char *)PyBytes_AS_STRING(found))) {
        Py_SETREF(found, Py_NewRef(Py_None));
    }
    PyBuffer_Release(&view);
    return found;
}

static bool are_registers(PyObject *value) {
    return PyBytes_CheckExact(value) && PyBytes_GET_SIZE(value) == REGISTERS;
}

static PyObject *packed_registers(PyObject *module, PyObject *registers) {
    if (!are_registers(registers)) {
        return PyErr_Format(PyExc_ValueError, "expected packed_registers(registers)");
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
        return PyErr_Format(PyExc_ValueError, "expected register_union(registers, registers)");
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

static PyObject *higher_registers(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !are_registers(args[0]) || !are_registers(args[1])) {
        return PyErr_Format(PyExc_ValueError, "expected higher_registers(registers, registers)");
    }
    const char *first = PyBytes_AS_STRING(args[0]), *second = PyBytes_AS_STRING(args[1]);
    PyObject *found = PyList_New(0);
    for (int i = 0; found != NULL && i < REGISTERS; i++) {
        if (i % STRIDE == 0 && memcmp(first + i, second + i, STRIDE) == 0) {
            i += STRIDE - 1;
        } else if (first[i] > second[i] && native_append_item(found, PyLong_FromLong(i)) < 0) {
            Py_CLEAR(found);
        }
    }
    return found;
}

static double sigma(double x) {
    double z = x == 1 ? INFINITY : x;
    for (double y = 1, before = -1; z != before; y += y) {
        x *= x;
        before = z;
        z += x * y;
    }
    return z;
}

static double tau(double x) {
    double z = x == 0 ? 0 : 1 - x;
    for (double y = 0.5, before = 0; z != before; y *= 0.5) {
        x = sqrt(x);
        before = z;
        z -= (1 - x) * (1 - x) * y;
    }
    return z / 3;
}

/* `_estimate`, given how many registers have each value. */
static PyObject *estimate(const long counts[64]) {
    double z = REGISTERS * tau(1 - (double)counts[HASH_BITS + 1] / REGISTERS);
    for (int number = HASH_BITS; number > 0; number--) {
        z = (z + (double)counts[number]) * 0.5;
    }
    z += REGISTERS * sigma((double)counts[0] / REGISTERS);
    double count = z != 0 ? ALPHA * REGISTERS * REGISTERS / z + 0.5 : INFINITY;
    return PyLong_FromLongLong(count < 0x1p63 ? (long long)count : LLONG_MIN);
}

static PyObject *estimate_registers(PyObject *module, PyObject *registers) {
    if (!are_registers(registers)) {
        return PyErr_Format(PyExc_ValueError, "expected estimate_registers(registers)");
    }
    long counts[LANES][256] = {0};
    const unsigned char *data = (const unsigned char *)PyBytes_AS_STRING(registers);
    for (int i = 0; i < REGISTERS; i += LANES) {
        for (int lane = 0; lane < LANES; lane++) {
            counts[lane][data[i + lane]]++;
        }
    }
    for (int i = 64; i < LANES * 64; i++) {
        counts[0][i % 64] += counts[i / 64][i % 64];
    }
    return estimate(counts[0]);
}

static PyObject *estimate_sparse(PyObject *module, PyObject *value) {
    Py_buffer view;
    if (PyObject_GetBuffer(value, &view, PyBUF_SIMPLE) < 0) {
        return NULL;
    }
    /* Count the opcodes first, so that each kind is decoded only once. */
    const unsigned char *data = view.buf;
    uint16_t codes[256] = {0};
    long counts[64] = {0}, filled = 0;
    bool is_valid = view.len <= HEADER_BYTES + 2 * REGISTERS;
    for (Py_ssize_t at = HEADER_BYTES; is_valid && at < view.len; at++) {
        if (data[at] >> 6 != 1) {
            codes[data[at]]++;
        } else if ((is_valid = ++at < view.len)) {
            counts[0] += ((data[at - 1] & 63) << 8 | data[at]) + 1;
        }
    }
    PyBuffer_Release(&view);
    for (int code = 0; code < 64; code++) {
        counts[0] += codes[code] * (code + 1);
    }
    for (int number = 1; number <= SPARSE_VALUE_MAX; number++) {
        const uint16_t *by_length = codes + (0x80 | (number - 1) << 2);
        counts[number] = by_length[0] + 2 * by_length[1] + 3 * by_length[2] + 4 * by_length[3];
        filled += counts[number];
    }
    return is_valid && counts[0] + filled == REGISTERS ? estimate(counts) : Py_NewRef(Py_None);
}

PyMethodDef native_hyperloglog_functions[] = {
    {"higher_registers", (PyCFunction)higher_registers, METH_FASTCALL},
    {"packed_registers", packed_registers, METH_O},
    {"raise_in_place", (PyCFunction)raise_in_place, METH_FASTCALL},
    {"estimate_registers", estimate_registers, METH_O},
    {"register_union", (PyCFunction)register_union, METH_FASTCALL},
    {"register_of", register_of, METH_O},
    {"estimate_sparse", estimate_sparse, METH_O},
    {"unpacked_registers", unpacked_registers, METH_O},
    {NULL},
};
