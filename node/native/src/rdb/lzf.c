/* LZF compression of long strings in RDB files. node/storage/codecs/lzf.py describes the format. */

#include "../native.h"
#include <stdint.h>
#include <string.h>

#define HASH_BITS 14
#define RUN_MAX 32
#define MATCH_MIN 3
#define MATCH_MAX 264
#define DISTANCE_MAX 8192

static bool enabled = true;

/* The last position of each three-byte hash. Positions are offset by `base`, which makes entries from earlier inputs
   invalid without clearing the table. */
static uint32_t positions[1 << HASH_BITS];
static uint32_t base;

static uint32_t hash_of(const unsigned char *at) {
    uint32_t three = (uint32_t)at[0] << 16 | (uint32_t)at[1] << 8 | at[2];
    return three * 2654435761u >> (32 - HASH_BITS);
}

static size_t equal_bytes(const unsigned char *one, const unsigned char *other, size_t limit) {
    size_t count = 0;
    while (count < limit && one[count] == other[count]) {
        count++;
    }
    return count;
}

size_t native_compress(const char *string, size_t size, char *into) {
    if (!enabled || size <= LZF_INPUT_MIN || size > UINT32_MAX / 2) {
        return 0;
    }
    if (base > UINT32_MAX - size - 1) {
        memset(positions, 0, sizeof positions);
        base = 0;
    }
    const unsigned char *in = (const unsigned char *)string;
    unsigned char *out = (unsigned char *)into;
    size_t capacity = size - LZF_GAIN_MIN, at = 0, run = 0;
    size_t to = 1; /* after the first literal run's control byte */
    while (at < size) {
        size_t length = 0, distance = 0;
        if (at + MATCH_MIN <= size) {
            uint32_t *position = &positions[hash_of(in + at)];
            if (*position > base) {
                distance = at - (*position - base - 1);
                if (distance <= DISTANCE_MAX) {
                    size_t limit = size - at < MATCH_MAX ? size - at : MATCH_MAX;
                    length = equal_bytes(in + at - distance, in + at, limit);
                }
            }
            *position = base + (uint32_t)at + 1;
        }
        if (to + 4 > capacity) {
            base += (uint32_t)size + 1;
            return 0;
        }
        if (length < MATCH_MIN) {
            out[to++] = in[at++];
            if (++run == RUN_MAX) {
                out[to - run - 1] = RUN_MAX - 1;
                run = 0;
                to++;
            }
            continue;
        }
        if (run) {
            out[to - run - 1] = (unsigned char)(run - 1);
            run = 0;
        } else {
            to--;
        }
        unsigned char high = (unsigned char)((distance - 1) >> 8);
        if (length - 2 < 7) {
            out[to++] = (unsigned char)((length - 2) << 5) | high;
        } else {
            out[to++] = 7 << 5 | high;
            out[to++] = (unsigned char)(length - 2 - 7);
        }
        out[to++] = (unsigned char)(distance - 1);
        to++;
        at += length;
        if (at + 1 < size) { /* the end of this match may start the next one */
            positions[hash_of(in + at - 1)] = base + (uint32_t)at;
        }
    }
    base += (uint32_t)size + 1;
    if (run) {
        out[to - run - 1] = (unsigned char)(run - 1);
    } else {
        to--;
    }
    return to;
}

static PyObject *lzf_compressed(PyObject *module, PyObject *string) {
    Py_buffer buffer;
    if (PyObject_GetBuffer(string, &buffer, PyBUF_SIMPLE) < 0) {
        return NULL;
    }
    PyObject *found = Py_None;
    Py_INCREF(found);
    char *into = PyMem_Malloc(buffer.len ? (size_t)buffer.len : 1);
    if (into == NULL) {
        Py_CLEAR(found);
        PyErr_NoMemory();
    } else {
        size_t size = native_compress(buffer.buf, (size_t)buffer.len, into);
        if (size) {
            Py_SETREF(found, PyBytes_FromStringAndSize(into, (Py_ssize_t)size));
        }
        PyMem_Free(into);
    }
    PyBuffer_Release(&buffer);
    return found;
}

static PyObject *compress_strings(PyObject *module, PyObject *on) {
    enabled = on == Py_True;
    Py_RETURN_NONE;
}

PyMethodDef native_lzf_functions[] = {
    {"compress_strings", compress_strings, METH_O},
    {"lzf_compressed", lzf_compressed, METH_O},
    {NULL},
};
