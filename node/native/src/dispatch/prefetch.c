/* Memory prefetching for pipelines and multi-key commands (Valkey: memory_prefetch.c).

   Several lookups advance one step at a time, so that their cache misses overlap. This only reads, and a wrong guess
   costs one cache line. */

#include "../native.h"

#define CACHE_LINE_BYTES 64

/* One lookup in progress. */
typedef struct {
    PyObject *key;
    PyObject *mapping; /* a Table or CompactDict; borrowed */
} Lookup;

/* Add a lookup unless `mapping` is NULL, and return the new count. */
static Py_ssize_t add(Lookup *lookups, Py_ssize_t count, PyObject *key, PyObject *mapping) {
    if (mapping == NULL) {
        return count;
    }
    lookups[count] = (Lookup){key, mapping};
    prefetch(mapping);
    PyObject_Hash(key); /* cached for the next step, while the mapping loads */
    return count + 1;
}

/* Start a lookup for each key in its hash slot. */
static Py_ssize_t begin(PyObject *database, PyObject *const *keys, Py_ssize_t given, Lookup *lookups) {
    for (Py_ssize_t i = 0; i < given; i++) {
        if (PyBytes_CheckExact(keys[i])) {
            prefetch(PySequence_Fast_ITEMS(FIELD(database, database, slots)) + native_key_slot(keys[i]));
        }
    }
    Py_ssize_t count = 0;
    for (Py_ssize_t i = 0; i < given; i++) {
        if (PyBytes_CheckExact(keys[i])) {
            count = add(lookups, count, keys[i], native_slot_mapping(database, keys[i]));
        }
    }
    return count;
}

/* Advance from Tables to their partitions, then from partitions to cells. */
static void find_cells(Lookup *lookups, Py_ssize_t count) {
    for (Py_ssize_t i = 0; i < count; i++) {
        if (IS(lookups[i].mapping, table)) {
            lookups[i].mapping = (PyObject *)native_compact_for_key(lookups[i].mapping, lookups[i].key);
            prefetch(lookups[i].mapping);
        }
    }
    for (Py_ssize_t i = 0; i < count; i++) {
        if (is_compact(lookups[i].mapping)) {
            prefetch(native_compact_cell((CompactDict *)lookups[i].mapping, PyObject_Hash(lookups[i].key)));
        }
    }
}

static void find_blocks(Lookup *lookups, Py_ssize_t count) {
    for (Py_ssize_t i = 0; i < count; i++) {
        const char *block = !is_compact(lookups[i].mapping)
            ? NULL
            : native_compact_block((CompactDict *)lookups[i].mapping, PyObject_Hash(lookups[i].key));
        if (block != NULL) {
            prefetch(block);
            prefetch(block + CACHE_LINE_BYTES);
        }
    }
}

void native_prefetch_keys(PyObject *database, PyObject *const *keys, Py_ssize_t given) {
    Lookup lookups[PREFETCHED_KEYS];
    Py_ssize_t count = begin(database, keys, given, lookups);
    if (count > 1) {
        find_cells(lookups, count);
        find_blocks(lookups, count);
    }
}

#define KEY_PREFETCHED_MAX_BYTES 256 /* longer arguments, such as scripts, cost more to hash than prefetching saves */

void native_prefetch(PyObject *database, PyObject *commands, Py_ssize_t first) {
    PyObject *keys[PREFETCHED_KEYS];
    Py_ssize_t last = PyList_GET_SIZE(commands) - first, count = 0;
    if (last < 2 || !IS(database, database)) {
        return;
    }
    for (Py_ssize_t i = 0; i < last && i < PREFETCHED_KEYS; i++) {
        PyObject *args = PyList_GET_ITEM(commands, first + i);
        PyObject *key = PyList_CheckExact(args) && PyList_GET_SIZE(args) > 1 ? PyList_GET_ITEM(args, 1) : NULL;
        bool is_short = key != NULL && PyBytes_CheckExact(key) && PyBytes_GET_SIZE(key) <= KEY_PREFETCHED_MAX_BYTES;
        if (is_short) {
            keys[count++] = key;
        }
    }
    native_prefetch_keys(database, keys, count);
}

struct ahead native_ahead;

void native_prefetch_ahead(PyObject *database) {
    Py_ssize_t left = PyList_GET_SIZE(native_ahead.args) - native_ahead.next;
    Py_ssize_t count = left < PREFETCHED_KEYS ? left : PREFETCHED_KEYS;
    native_prefetch_keys(database, &PyList_GET_ITEM(native_ahead.args, native_ahead.next), count);
    native_ahead.next += count;
}

static PyObject *prefetch_commands(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyList_CheckExact(args[1])) {
        return PyErr_Format(PyExc_TypeError, "expected prefetch(database, commands)");
    }
    native_prefetch(args[0], args[1], 0);
    Py_RETURN_NONE;
}

PyMethodDef native_prefetch_functions[] = {{"prefetch", (PyCFunction)prefetch_commands, METH_FASTCALL}, {NULL}};
