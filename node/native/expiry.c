/* Fast paths of ExpiryIndex (node/values/expiry_index.py). Python creates, converts and deletes buckets. */

#include "native.h"

#define LAG_MAX ((1LL << constants.LAG_BITS) - 1)
#define PLAIN_MAX_MS (1LL << 44) /* keeps the encoded entry well within a long long */

CompactDict *native_times_of(PyObject *expires, Py_hash_t hash) {
    PyObject *shards = FIELD(expires, expiry, _when);
    if (shards == NULL || !PyList_CheckExact(shards) || PyList_GET_SIZE(shards) != constants.SHARDS) {
        return NULL;
    }
    PyObject *times = PyList_GET_ITEM(shards, hash & (constants.SHARDS - 1));
    return is_compact(times) ? (CompactDict *)times : NULL;
}

/* Return a non-negative int, or -1 for anything else. */
static long long plain_number(PyObject *number) {
    int overflow = 0;
    long long value = PyLong_CheckExact(number) ? PyLong_AsLongLongAndOverflow(number, &overflow) : -1;
    return value < 0 ? -1 : value;
}

/* Get the key's encoded entry: its expiry time, and how many buckets earlier it is filed (the lag). */
static Timed entry_of(PyObject *expires, Text key, Py_hash_t hash, long long *entry) {
    Entry found;
    const CompactDict *times = IS(expires, expiry) ? native_times_of(expires, hash) : NULL;
    if (times == NULL) {
        return TIME_UNKNOWN;
    }
    if (!native_compact_find(times, key, hash, &found)) {
        return TIME_NONE;
    }
    *entry = found.kind == HELD_NUMBER ? found.number : -1;
    return *entry < 0 ? TIME_UNKNOWN : TIME_SET;
}

/* Return the number of the bucket that holds the key. */
static long long number_of(long long entry) {
    return (entry >> (constants.LAG_BITS + constants.BUCKET_SHIFT)) - (entry & LAG_MAX);
}

Timed native_time_of(PyObject *expires, Text key, Py_hash_t hash, long long *when_ms) {
    long long entry = 0;
    Timed timed = entry_of(expires, key, hash, &entry);
    *when_ms = entry >> constants.LAG_BITS;
    return timed;
}

/* Return a bucket (borrowed), or NULL if it does not exist. */
static PyObject *bucket_of(PyObject *expires, long long number) {
    PyObject *buckets = FIELD(expires, expiry, _buckets);
    PyObject *key = buckets != NULL && PyDict_CheckExact(buckets) ? PyLong_FromLongLong(number) : NULL;
    PyObject *bucket = key == NULL ? NULL : PyDict_GetItemWithError(buckets, key);
    Py_XDECREF(key);
    PyErr_Clear();
    return bucket;
}

/* Remove a key from its bucket. Python handles the last key. */
static int leave(PyObject *expires, PyObject *key, long long number) {
    PyObject *bucket = bucket_of(expires, number);
    if (native_mapping_size(bucket) > 1) {
        return native_delete(bucket, key);
    }
    PyObject *told = PyLong_FromLongLong(number);
    PyObject *left = told == NULL ? NULL : native_call(expires, name__leave, key, told);
    Py_XDECREF(told);
    Py_XDECREF(left);
    return left == NULL ? -1 : 0;
}

/* Whether a key can be added without creating or converting the bucket. */
static bool has_room(PyObject *bucket) {
    return bucket != NULL && (IS(bucket, table) || native_mapping_size(bucket) < constants.DICT_MAX_ENTRIES);
}

static int enter(PyObject *bucket, PyObject *key) {
    bool plain;
    int done = native_mapping_put(bucket, key, Py_None, false, NULL, &plain);
    return plain ? (done == PUT_FAILED ? -1 : 0) : PyObject_SetItem(bucket, key, Py_None);
}

static int keep(PyObject *expires, PyObject *key, long long when_ms, long long lag) {
    PyObject *entry = PyLong_FromLongLong(when_ms << constants.LAG_BITS | lag);
    PyObject *times = (PyObject *)native_times_of(expires, PyObject_Hash(key));
    bool plain;
    int done = entry == NULL ? PUT_FAILED : native_mapping_put(times, key, entry, false, NULL, &plain);
    Py_XDECREF(entry);
    return done == PUT_FAILED ? -1 : 0;
}

PyObject *expiry_set(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "set(key, when_ms)");
        return NULL;
    }
    PyObject *key = args[0];
    long long when_ms = plain_number(args[1]), entry = 0;
    bool plain = PyBytes_CheckExact(key) && when_ms >= 0 && when_ms <= PLAIN_MAX_MS;
    Timed timed = plain ? entry_of(self, text_of(key), PyObject_Hash(key), &entry) : TIME_UNKNOWN;
    long long lag = timed == TIME_SET ? (when_ms >> constants.BUCKET_SHIFT) - number_of(entry) : -1;
    int failed;
    if (lag >= 0 && lag <= LAG_MAX) {
        failed = keep(self, key, when_ms, lag);
    } else {
        PyObject *bucket = timed == TIME_UNKNOWN ? NULL : bucket_of(self, when_ms >> constants.BUCKET_SHIFT);
        if (!has_room(bucket)) {
            return native_apply(ORIGINAL(expiry_set), self, key, args[1]);
        }
        failed = keep(self, key, when_ms, 0) < 0 || enter(bucket, key) < 0 ? -1
            : timed == TIME_SET ? leave(self, key, number_of(entry)) : native_add(&FIELD(self, expiry, count), 1);
    }
    if (failed < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

int native_discard_time(PyObject *expires, PyObject *key) {
    long long entry;
    Timed timed = PyBytes_CheckExact(key) ? entry_of(expires, text_of(key), PyObject_Hash(key), &entry) : TIME_UNKNOWN;
    if (timed == TIME_UNKNOWN) {
        PyObject *had = native_apply(ORIGINAL(expiry_discard), expires, key, NULL);
        int result = had == NULL ? -1 : had == Py_True;
        Py_XDECREF(had);
        return result;
    }
    if (timed == TIME_NONE) {
        return 0;
    }
    native_compact_remove(native_times_of(expires, PyObject_Hash(key)), key);
    if (native_add(&FIELD(expires, expiry, count), -1) < 0 || leave(expires, key, number_of(entry)) < 0) {
        return -1;
    }
    return 1;
}

PyObject *expiry_discard(PyObject *self, PyObject *key) {
    int had = native_discard_time(self, key);
    return had < 0 ? NULL : PyBool_FromLong(had);
}

PyObject *expiry_get(PyObject *self, PyObject *key) {
    long long when_ms;
    Timed timed = PyBytes_CheckExact(key) ? native_time_of(self, text_of(key), PyObject_Hash(key), &when_ms) : TIME_UNKNOWN;
    if (timed == TIME_UNKNOWN) {
        return native_apply(ORIGINAL(expiry_get), self, key, NULL);
    }
    if (timed == TIME_NONE) {
        Py_RETURN_NONE;
    }
    return PyLong_FromLongLong(when_ms);
}
