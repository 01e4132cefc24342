/* Fast paths of ExpiryIndex (node/storage/expiry_index.py). Python creates, converts and deletes buckets. */

#include "../native.h"

#define LAG_MAX ((1LL << constants.LAG_BITS) - 1)
#define FAST_PATH_MAX_MS (1LL << 44) /* keeps the encoded entry well within a long long */

typedef enum { TTL_NONE, TTL_SET, TTL_UNKNOWN } TtlStatus; /* TTL_UNKNOWN means that Python must be asked */

static CompactDict *shard_of(PyObject *expires, Py_hash_t hash) {
    PyObject *shards = FIELD(expires, expiry, _when);
    if (shards == NULL || !PyList_CheckExact(shards) || PyList_GET_SIZE(shards) != constants.SHARDS) {
        return NULL;
    }
    PyObject *shard = PyList_GET_ITEM(shards, hash & (constants.SHARDS - 1));
    return is_compact(shard) ? (CompactDict *)shard : NULL;
}

/* Return a non-negative int, or -1 for anything else. */
static long long non_negative(PyObject *number) {
    int overflow = 0;
    long long value = PyLong_CheckExact(number) ? PyLong_AsLongLongAndOverflow(number, &overflow) : -1;
    return value < 0 ? -1 : value;
}

/* Get the key's encoded entry: its expiry time, and how many buckets earlier it is filed (the lag). */
static TtlStatus entry_of(PyObject *expires, PyObject *key, long long *entry) {
    Entry found;
    const CompactDict *shard =
        IS(expires, expiry) && PyBytes_CheckExact(key) ? shard_of(expires, PyObject_Hash(key)) : NULL;
    if (shard == NULL) {
        return TTL_UNKNOWN;
    }
    if (!native_compact_find(shard, slice_of(key), PyObject_Hash(key), &found)) {
        return TTL_NONE;
    }
    *entry = found.kind == KIND_INTEGER ? found.number : -1;
    return *entry < 0 ? TTL_UNKNOWN : TTL_SET;
}

/* Return the number of the bucket that holds the key. */
static long long bucket_number(long long entry) {
    return (entry >> (constants.LAG_BITS + constants.BUCKET_SHIFT)) - (entry & LAG_MAX);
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
static int leave_bucket(PyObject *expires, PyObject *key, long long number) {
    PyObject *bucket = bucket_of(expires, number);
    if (native_mapping_size(bucket) > 1) {
        return native_delete(bucket, key);
    }
    PyObject *boxed = PyLong_FromLongLong(number);
    PyObject *returned = boxed == NULL ? NULL : native_call(expires, name__leave, key, boxed);
    Py_XDECREF(boxed);
    Py_XDECREF(returned);
    return returned == NULL ? -1 : 0;
}

/* Whether a key can be added without creating or converting the bucket. */
static bool has_capacity(PyObject *bucket) {
    return bucket != NULL && (IS(bucket, table) || native_mapping_size(bucket) < constants.DICT_MAX_ENTRIES);
}

static int enter_bucket(PyObject *bucket, PyObject *key) {
    bool fast_path;
    int done = native_mapping_put(bucket, key, Py_None, false, NULL, &fast_path);
    return fast_path ? (done == PUT_FAILED ? -1 : 0) : PyObject_SetItem(bucket, key, Py_None);
}

static int store_entry(PyObject *expires, PyObject *key, long long when_ms, long long lag) {
    PyObject *entry = PyLong_FromLongLong(when_ms << constants.LAG_BITS | lag);
    PyObject *shard = (PyObject *)shard_of(expires, PyObject_Hash(key));
    bool fast_path;
    int done = entry == NULL ? PUT_FAILED : native_mapping_put(shard, key, entry, false, NULL, &fast_path);
    Py_XDECREF(entry);
    return done == PUT_FAILED ? -1 : 0;
}

PyObject *expiry_set(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "expected set(key, when_ms)");
        return NULL;
    }
    PyObject *key = args[0];
    long long when_ms = non_negative(args[1]), entry = 0;
    bool fast_path = when_ms >= 0 && when_ms <= FAST_PATH_MAX_MS;
    TtlStatus ttl = fast_path ? entry_of(self, key, &entry) : TTL_UNKNOWN;
    long long lag = ttl == TTL_SET ? (when_ms >> constants.BUCKET_SHIFT) - bucket_number(entry) : -1;
    int failed;
    if (lag >= 0 && lag <= LAG_MAX) {
        failed = store_entry(self, key, when_ms, lag);
    } else {
        PyObject *bucket = ttl == TTL_UNKNOWN ? NULL : bucket_of(self, when_ms >> constants.BUCKET_SHIFT);
        if (!has_capacity(bucket)) {
            return native_fallback(ORIGINAL(expiry_set), self, key, args[1]);
        }
        failed = store_entry(self, key, when_ms, 0) < 0 || enter_bucket(bucket, key) < 0 ? -1
            : ttl == TTL_SET ? leave_bucket(self, key, bucket_number(entry))
                             : native_add(&FIELD(self, expiry, count), 1);
    }
    if (failed < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

PyObject *expiry_discard(PyObject *self, PyObject *key) {
    long long entry;
    TtlStatus ttl = entry_of(self, key, &entry);
    if (ttl != TTL_SET) {
        return ttl == TTL_NONE ? Py_NewRef(Py_False) : native_fallback(ORIGINAL(expiry_discard), self, key, NULL);
    }
    native_compact_remove(shard_of(self, PyObject_Hash(key)), key);
    if (native_add(&FIELD(self, expiry, count), -1) < 0 || leave_bucket(self, key, bucket_number(entry)) < 0) {
        return NULL;
    }
    Py_RETURN_TRUE;
}

PyObject *expiry_get(PyObject *self, PyObject *key) {
    long long entry;
    TtlStatus ttl = entry_of(self, key, &entry);
    if (ttl != TTL_SET) {
        return ttl == TTL_NONE ? Py_NewRef(Py_None) : native_fallback(ORIGINAL(expiry_get), self, key, NULL);
    }
    return PyLong_FromLongLong(entry >> constants.LAG_BITS);
}
