/* KeyExpiries: the expiry times of a database's keys, with the interface of ExpiryIndex (node/storage/expiry_index.py).

   Each time is stored in its key's entry, so no key is stored twice. To find keys, every CompactDict and every group of
   hash slots keeps the number of its keys that have a TTL, and a lower bound of their expiry times. Extending or
   removing a TTL leaves the bounds too low until `due` next visits them.

   A key must exist to get a TTL, and its TTL must be discarded before it is removed from its slot. */

#include "../native.h"
#include <structmember.h>

#define SLOTS (EXPIRY_GROUPS * SLOTS_PER_GROUP)
#define SLOTS_PER_GROUP 128
#define WORK_PER_CALL 2048 /* the number of dicts and entries after which `due` returns to its caller */
#define MEAN_SAMPLES 64

/* -- Single keys */

static PyObject *slot_at(const KeyExpiries *self, size_t slot) {
    return slot < (size_t)PyList_GET_SIZE(self->slots) ? PyList_GET_ITEM(self->slots, slot) : NULL;
}

static ExpirySummary *group_of(KeyExpiries *self, PyObject *key) {
    return &self->groups[native_key_slot(key) / SLOTS_PER_GROUP];
}

void native_count_expiry(KeyExpiries *self, PyObject *key, int change, long long when_ms) {
    self->count += change;
    summarize(group_of(self, key), change, when_ms);
}

/* Return the dict that holds a key (borrowed), with the key's index and entry, or NULL if the key does not exist. */
static CompactDict *locate(const KeyExpiries *self, PyObject *key, size_t *at, Entry *entry) {
    CompactDict *dict =
        PyBytes_CheckExact(key) ? native_compact_for_key(slot_at(self, native_key_slot(key)), key) : NULL;
    return dict != NULL && native_compact_locate(dict, key, at, entry) ? dict : NULL;
}

static bool has_ttl(const KeyExpiries *self, PyObject *key, Entry *entry) {
    size_t at;
    return self->count > 0 && locate(self, key, &at, entry) != NULL && entry->has_expiry;
}

static int contains(KeyExpiries *self, PyObject *key) {
    Entry entry;
    return has_ttl(self, key, &entry);
}

static PyObject *get(KeyExpiries *self, PyObject *key) {
    Entry entry;
    return has_ttl(self, key, &entry) ? PyLong_FromLongLong(entry.expiry_ms) : Py_NewRef(Py_None);
}

static PyObject *set(KeyExpiries *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyLong_Check(args[1])) {
        return PyErr_Format(PyExc_TypeError, "expected set(key, when_ms)");
    }
    int overflow;
    long long when_ms = PyLong_AsLongLongAndOverflow(args[1], &overflow);
    when_ms = overflow == 0 ? when_ms : overflow > 0 ? LLONG_MAX : LLONG_MIN;
    size_t at;
    Entry entry;
    CompactDict *dict = locate(self, args[0], &at, &entry);
    if (dict == NULL) {
        PyErr_SetObject(PyExc_KeyError, args[0]);
        return NULL;
    }
    if (!native_compact_set_expiry(dict, at, &when_ms)) {
        return PyErr_NoMemory();
    }
    native_count_expiry(self, args[0], !entry.has_expiry, when_ms);
    Py_RETURN_NONE;
}

int native_discard_expiry(KeyExpiries *self, PyObject *key) {
    size_t at;
    Entry entry;
    CompactDict *dict = self->count > 0 ? locate(self, key, &at, &entry) : NULL;
    if (dict == NULL || !entry.has_expiry) {
        return 0;
    }
    if (!native_compact_set_expiry(dict, at, NULL)) {
        PyErr_NoMemory();
        return -1;
    }
    native_count_expiry(self, key, -1, NEVER_MS);
    return 1;
}

static PyObject *discard(KeyExpiries *self, PyObject *key) {
    int had = native_discard_expiry(self, key);
    return had < 0 ? NULL : PyBool_FromLong(had);
}

/* -- Active expiry */

static int append_key(PyObject *keys, const CompactDict *dict, size_t at) {
    Entry entry = native_compact_at(dict, at);
    return native_append_item(keys, native_key_of(&entry));
}

/* Append a dict's expired keys until `keys` has `limit`. If all fit, set its bound to that of its other keys. */
static int collect_due(CompactDict *dict, long long now_ms, Py_ssize_t limit, PyObject *keys) {
    long long first_ms = NEVER_MS, when_ms;
    for (size_t at = 0; native_compact_next_expiry(dict, &at, &when_ms); at++) {
        if (when_ms > now_ms) {
            first_ms = Py_MIN(first_ms, when_ms);
        } else if (append_key(keys, dict, at) < 0) {
            return -1;
        } else if (PyList_GET_SIZE(keys) >= limit) {
            return 0;
        }
    }
    dict->expiries.first_ms = first_ms;
    return 0;
}

/* Continue the pass over all slots, which recomputes the bound of each group that it enters. Returns up to `limit`
   expired keys, possibly none, which the caller must delete before it asks again. Returns None at the end of the pass.

   A Table's partition is visited at each of its indexes, so that a merge cannot move a key behind the cursor. */
static PyObject *due(KeyExpiries *self, PyObject *args) {
    long long now_ms;
    Py_ssize_t limit;
    PyObject *keys = PyArg_ParseTuple(args, "Ln", &now_ms, &limit) ? PyList_New(0) : NULL;
    for (size_t work = 0; keys != NULL && work < WORK_PER_CALL; work++) {
        if (self->slot == SLOTS || self->count == 0) {
            if (PyList_GET_SIZE(keys) > 0) {
                break;
            }
            self->slot = self->partition = self->group_end = 0;
            Py_DECREF(keys);
            Py_RETURN_NONE;
        }
        ExpirySummary *group = &self->groups[self->slot / SLOTS_PER_GROUP];
        if (self->slot == self->group_end) {
            self->group_end += SLOTS_PER_GROUP;
            if (group->first_ms > now_ms) {
                self->slot = self->group_end;
                continue;
            }
            group->first_ms = NEVER_MS;
        }
        bool is_repeated;
        CompactDict *dict = native_partition_at(slot_at(self, self->slot), self->partition, &is_repeated);
        if (dict == NULL) {
            self->slot++;
            self->partition = 0;
            continue;
        }
        if (dict->expiries.first_ms <= now_ms) {
            work += dict->expiries.count;
            if (collect_due(dict, now_ms, limit, keys) < 0) {
                Py_CLEAR(keys);
            }
            if (keys == NULL || PyList_GET_SIZE(keys) >= limit) {
                break;
            }
        }
        summarize(group, 0, dict->expiries.first_ms);
        self->partition++;
    }
    return keys;
}

/* -- Listing and sampling */

/* Skip `*rank` keys with a TTL in a slot, then append the following ones until `keys` has `limit`. */
static int collect_in_slot(PyObject *mapping, size_t *rank, Py_ssize_t limit, PyObject *keys) {
    const CompactDict *dict;
    bool is_repeated;
    long long when_ms;
    for (size_t i = 0; PyList_GET_SIZE(keys) < limit && (dict = native_partition_at(mapping, i, &is_repeated)); i++) {
        size_t count = is_repeated ? 0 : dict->expiries.count;
        if (*rank >= count) {
            *rank -= count;
            continue;
        }
        for (size_t at = 0; PyList_GET_SIZE(keys) < limit && native_compact_next_expiry(dict, &at, &when_ms); at++) {
            if (*rank > 0) {
                --*rank;
            } else if (append_key(keys, dict, at) < 0) {
                return -1;
            }
        }
    }
    return 0;
}

/* Return up to `limit` consecutive keys with a TTL, starting with number `rank` and wrapping around. */
static PyObject *list_keys(const KeyExpiries *self, size_t rank, Py_ssize_t limit) {
    PyObject *keys = PyList_New(0);
    limit = Py_MIN(limit, self->count);
    for (size_t slot = 0; keys != NULL && PyList_GET_SIZE(keys) < limit && slot < 2 * SLOTS;) {
        size_t count = self->groups[slot % SLOTS / SLOTS_PER_GROUP].count;
        if (slot % SLOTS_PER_GROUP == 0 && rank >= count) {
            rank -= count;
            slot += SLOTS_PER_GROUP;
        } else if (collect_in_slot(slot_at(self, slot++ % SLOTS), &rank, limit, keys) < 0) {
            Py_CLEAR(keys);
        }
    }
    return keys;
}

static PyObject *iterate(KeyExpiries *self) {
    PyObject *keys = list_keys(self, 0, self->count), *iterator = keys == NULL ? NULL : PyObject_GetIter(keys);
    Py_XDECREF(keys);
    return iterator;
}

static PyObject *sample(KeyExpiries *self, PyObject *args) {
    Py_ssize_t count;
    PyObject *rng;
    PyObject *bits =
        PyArg_ParseTuple(args, "nO", &count, &rng) ? PyObject_CallMethod(rng, "getrandbits", "i", 64) : NULL;
    if (bits == NULL) {
        return NULL;
    }
    size_t rank = PyLong_AsUnsignedLongLongMask(bits) % (size_t)Py_MAX(1, self->count);
    Py_DECREF(bits);
    return list_keys(self, rank, count);
}

static PyObject *mean_ttl_ms(KeyExpiries *self, PyObject *args) {
    long long now_ms;
    Entry entry;
    PyObject *keys = PyArg_ParseTuple(args, "L", &now_ms) ? list_keys(self, 0, MEAN_SAMPLES) : NULL;
    if (keys == NULL) {
        return NULL;
    }
    Py_ssize_t count = PyList_GET_SIZE(keys);
    double sum_ms = 0;
    for (Py_ssize_t i = 0; i < count; i++) {
        sum_ms += has_ttl(self, PyList_GET_ITEM(keys, i), &entry) ? (double)entry.expiry_ms - (double)now_ms : 0;
    }
    Py_DECREF(keys);
    return PyLong_FromDouble(sum_ms > 0 ? sum_ms / (double)count : 0);
}

/* -- The type */

static Py_ssize_t length(KeyExpiries *self) {
    return self->count;
}

static PyObject *new_expiries(PyTypeObject *type, PyObject *args, PyObject *kwargs) {
    PyObject *slots;
    if (kwargs != NULL || !PyArg_ParseTuple(args, "O!", &PyList_Type, &slots) || PyList_GET_SIZE(slots) != SLOTS) {
        return PyErr_Format(PyExc_TypeError, "expected KeyExpiries(list of %d slots)", SLOTS);
    }
    KeyExpiries *self = (KeyExpiries *)type->tp_alloc(type, 0);
    if (self != NULL) {
        self->slots = Py_NewRef(slots);
        for (size_t i = 0; i < EXPIRY_GROUPS; i++) {
            self->groups[i] = NO_EXPIRIES;
        }
    }
    return (PyObject *)self;
}

static void free_expiries(KeyExpiries *self) {
    Py_DECREF(self->slots);
    PyObject_Free(self);
}

static PyMethodDef methods[] = {
    {"get", (PyCFunction)get, METH_O},
    {"set", (PyCFunction)set, METH_FASTCALL},
    {"discard", (PyCFunction)discard, METH_O},
    {"due", (PyCFunction)due, METH_VARARGS},
    {"sample", (PyCFunction)sample, METH_VARARGS},
    {"mean_ttl_ms", (PyCFunction)mean_ttl_ms, METH_VARARGS},
    {NULL},
};

PyTypeObject native_key_expiries_type = {
    .ob_base = {PyObject_HEAD_INIT(NULL) 0},
    .tp_name = "pyredis_cluster.node.native._native.KeyExpiries",
    .tp_basicsize = sizeof(KeyExpiries),
    .tp_dealloc = (destructor)free_expiries,
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_doc = "The expiry times of the keys in a list of hash slots, stored with the keys.",
    .tp_iter = (getiterfunc)iterate,
    .tp_methods = methods,
    .tp_members = (PyMemberDef[]){{"count", T_PYSSIZET, offsetof(KeyExpiries, count), READONLY}, {NULL}},
    .tp_new = new_expiries,
    .tp_as_sequence = &(PySequenceMethods){.sq_length = (lenfunc)length, .sq_contains = (objobjproc)contains},
};
