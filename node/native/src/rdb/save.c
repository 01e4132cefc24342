/* An iterator that writes a snapshot's keys, TTLs and values in chunks (node/persistence/rdb/writer.py).

   Values that save_values.c does not support are written by Python, as separate chunks. */

#include "rdb.h"

typedef struct {
    PyObject_HEAD
    PyObject *writer;
    PyObject *pieces;  /* Python's chunk iterator for the current value, or NULL */
    Entry deferred;    /* the entry waiting for Python; none if `key.data` is NULL */
    Py_ssize_t slot;   /* index of the next mapping */
    EntryIter entries; /* iterator over the current mapping */
    ValueWriter value_writer;
    Output out;
} Snapshot;

static void free_snapshot(Snapshot *self) {
    Py_XDECREF(self->writer);
    Py_XDECREF(self->pieces);
    PyMem_RawFree(self->out.data);
    PyMem_RawFree(self->value_writer.scratch.data);
    PyMem_RawFree(self->value_writer.order.data);
    PyObject_Free(self);
}

static bool next_key(Snapshot *self, Entry *entry) {
    PyObject *mappings = FIELD(self->writer, entry_writer, mappings);
    while (self->entries.mapping == NULL || !native_next_entry(&self->entries, entry)) {
        if (self->slot >= PyList_GET_SIZE(mappings)
            || !native_iter_entries(PyList_GET_ITEM(mappings, self->slot++), &self->entries)) {
            return false;
        }
    }
    return true;
}

/* Write a key's TTL, type and name, and start its value. Returns false if Python must write the entry. */
static bool begin_entry(Snapshot *self, const Entry *entry) {
    int type = native_begin_value(&self->value_writer, entry);
    if (type < 0) {
        self->value_writer.write = NULL;
        return false;
    }
    if (entry->has_expiry) {
        native_put(&self->out, &(unsigned char){(unsigned char)constants.OPCODE_EXPIRETIME_MS}, 1);
        native_put(&self->out, &entry->expiry_ms, sizeof entry->expiry_ms);
    }
    native_put(&self->out, &(unsigned char){(unsigned char)type}, 1);
    native_put_rdb_string(&self->out, entry->key);
    return true;
}

/* Write until a chunk is full or an entry needs Python. Returns the number of keys started. */
static Py_ssize_t fill(Snapshot *self) {
    Py_ssize_t keys = 0;
    Entry entry;
    while (self->out.size < (size_t)constants.CHUNK_BYTES && !self->out.failed) {
        if (self->value_writer.write != NULL) {
            self->value_writer.write(&self->value_writer, &self->out);
        } else if (!next_key(self, &entry)) {
            break;
        } else if (begin_entry(self, &entry)) {
            keys++;
        } else {
            self->deferred = entry;
            break;
        }
    }
    return keys;
}

static PyObject *take_chunk(Snapshot *self) {
    PyObject *chunk = PyBytes_FromStringAndSize(self->out.data, (Py_ssize_t)self->out.size);
    self->out.size = 0;
    return chunk;
}

/* Hand the waiting entry to Python. */
static int begin_pieces(Snapshot *self) {
    PyObject *key = native_key_of(&self->deferred), *value = native_value_of(&self->deferred);
    PyObject *mappings = key == NULL || value == NULL ? NULL : Py_BuildValue("[{OO}]", key, value);
    self->deferred.key.data = NULL;
    self->pieces = mappings == NULL ? NULL : native_call(self->writer, name_encode_in_python, mappings, NULL);
    Py_XDECREF(key);
    Py_XDECREF(value);
    Py_XDECREF(mappings);
    return self->pieces == NULL ? -1 : 0;
}

static PyObject *next_chunk(Snapshot *self) {
    while (true) {
        if (self->deferred.key.data != NULL && begin_pieces(self) < 0) {
            return NULL;
        }
        PyObject *piece = self->pieces == NULL ? NULL : PyIter_Next(self->pieces);
        if (piece != NULL || PyErr_Occurred()) {
            return piece;
        }
        Py_CLEAR(self->pieces);
        Py_ssize_t keys = fill(self);
        if (self->out.failed) {
            PyErr_SetString(PyExc_MemoryError, "cannot write a value to the snapshot");
            return NULL;
        }
        if (native_add(&FIELD(FIELD(self->writer, entry_writer, progress), progress, keys_done), keys) < 0) {
            return NULL;
        }
        if (self->out.size > 0) {
            return take_chunk(self);
        }
        if (self->deferred.key.data == NULL) {
            return NULL;
        }
    }
}

PyTypeObject native_snapshot_type = {
    .ob_base = {PyObject_HEAD_INIT(NULL) 0},
    .tp_name = "pyredis_cluster.node.native._native.Snapshot",
    .tp_basicsize = sizeof(Snapshot),
    .tp_dealloc = (destructor)free_snapshot,
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_doc = "An iterator over the chunks of EntryWriter.chunks.",
    .tp_iter = PyObject_SelfIter,
    .tp_iternext = (iternextfunc)next_chunk,
};

static bool is_supported(PyObject *self) {
    PyObject *mappings = FIELD(self, entry_writer, mappings), *progress = FIELD(self, entry_writer, progress);
    bool fast_path = mappings != NULL && PyList_CheckExact(mappings)
        && as_key_expiries(FIELD(self, entry_writer, expires)) != NULL && IS(progress, progress)
        && FIELD(progress, progress, after_key) == Py_None;
    EntryIter entries;
    for (Py_ssize_t i = 0; fast_path && i < PyList_GET_SIZE(mappings); i++) {
        PyObject *mapping = PyList_GET_ITEM(mappings, i);
        fast_path = !PyDict_CheckExact(mapping) && native_iter_entries(mapping, &entries); /* a dict holds no TTLs */
    }
    return fast_path;
}

PyObject *entry_writer_chunks(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    if (!is_supported(self)) {
        return native_fallback(ORIGINAL(entry_writer_chunks), self, NULL, NULL);
    }
    Snapshot *snapshot = PyObject_New(Snapshot, &native_snapshot_type);
    if (snapshot != NULL) {
        memset((char *)snapshot + sizeof(PyObject), 0, sizeof *snapshot - sizeof(PyObject));
        snapshot->writer = Py_NewRef(self);
    }
    return (PyObject *)snapshot;
}

/* Encode a string or packed value for a batch (node/storage/types/base.py). Without a key, encode the body of any
   value's DUMP payload, or return None if Python must. */
static PyObject *rdb_entry(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count == 3 && args[0] == Py_None && constants.OPCODE_EXPIRETIME_MS == 0) { /* before bind() */
        return Py_NewRef(Py_None);
    }
    if (count != 3 || !(args[0] == Py_None || PyBytes_CheckExact(args[0])) || constants.OPCODE_EXPIRETIME_MS == 0) {
        return PyErr_Format(PyExc_TypeError, "expected rdb_entry(key, value, expiry_ms), after bind()");
    }
    long long when_ms = args[2] == Py_None ? 0 : PyLong_AsLongLong(args[2]);
    if (when_ms == -1 && PyErr_Occurred()) {
        return NULL;
    }
    Entry entry = {0};
    native_describe(args[1], &entry);
    ValueWriter writer = {0};
    Output out = {.is_uncompressed = args[0] != Py_None};
    int type = native_begin_value(&writer, &entry);
    out.failed = type < 0;
    if (args[2] != Py_None) {
        native_put(&out, &(unsigned char){(unsigned char)constants.OPCODE_EXPIRETIME_MS}, 1);
        native_put(&out, &when_ms, sizeof when_ms);
    }
    native_put(&out, &(unsigned char){(unsigned char)type}, 1);
    if (args[0] != Py_None) {
        native_put_rdb_string(&out, slice_of(args[0]));
    }
    while (writer.write != NULL && !out.failed) {
        writer.write(&writer, &out);
    }
    PyObject *encoded = type < 0 && args[0] == Py_None ? Py_NewRef(Py_None)
        : out.failed                                   ? PyErr_Format(PyExc_MemoryError, "cannot encode a value")
                                                       : PyBytes_FromStringAndSize(out.data, (Py_ssize_t)out.size);
    PyMem_RawFree(out.data);
    PyMem_RawFree(writer.scratch.data);
    PyMem_RawFree(writer.order.data);
    return encoded;
}

PyMethodDef native_rdb_save_functions[] = {
    {"listpack_encoded", native_listpack_encoded, METH_O},
    {"rdb_entry", (PyCFunction)rdb_entry, METH_FASTCALL},
    {NULL},
};
