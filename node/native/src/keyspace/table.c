/* Operations on mappings, and the fast paths of Table (node/storage/table.py). They require bytes keys. */

#include "../native.h"

/* A validated view of a Table's slots. */
typedef struct {
    PyObject *self, *partitions, *depths;
    Py_ssize_t mask;
} TableView;

/* Returns false for another type, or a Table that lazy freeing has begun to take apart. */
static bool open_table(PyObject *self, TableView *table) {
    if (!IS(self, table)) {
        return false;
    }
    *table = (TableView){self, FIELD(self, table, _partitions), FIELD(self, table, _depths),
                         int_of(FIELD(self, table, _mask))};
    return PyList_GET_SIZE(table->partitions) == table->mask + 1 && PyList_GET_SIZE(table->depths) == table->mask + 1;
}

/* Return the number of hash bits that select a partition. */
static long depth_of(const TableView *table, Py_ssize_t index) {
    return int_of(PyList_GET_ITEM(table->depths, index));
}

static CompactDict *partition_at(const TableView *table, Py_ssize_t index) {
    return (CompactDict *)PyList_GET_ITEM(table->partitions, index);
}

/* Return the index of the key's partition, or -1 if the key is not bytes. */
static Py_ssize_t index_of(const TableView *table, PyObject *key) {
    return PyBytes_CheckExact(key) ? PyObject_Hash(key) & table->mask : -1;
}

CompactDict *native_compact_for_key(PyObject *mapping, PyObject *key) {
    TableView table;
    if (is_compact(mapping)) {
        return PyBytes_CheckExact(key) ? (CompactDict *)mapping : NULL;
    }
    Py_ssize_t index = open_table(mapping, &table) ? index_of(&table, key) : -1;
    return index < 0 ? NULL : partition_at(&table, index);
}

CompactDict *native_partition_at(PyObject *mapping, size_t index, bool *is_repeated) {
    TableView table;
    *is_repeated = false;
    if (is_compact(mapping)) {
        return index == 0 ? (CompactDict *)mapping : NULL;
    }
    if (!open_table(mapping, &table) || index > (size_t)table.mask) {
        return NULL;
    }
    *is_repeated = index >> depth_of(&table, (Py_ssize_t)index) != 0;
    return partition_at(&table, (Py_ssize_t)index);
}

Py_ssize_t native_mapping_size(PyObject *mapping) {
    if (mapping != NULL && PyDict_CheckExact(mapping)) {
        return PyDict_GET_SIZE(mapping);
    }
    if (is_compact(mapping)) {
        return ((CompactDict *)mapping)->size;
    }
    return IS(mapping, table) ? int_of(FIELD(mapping, table, _size)) : -1;
}

/* -- Iteration */

bool native_iter_entries(PyObject *mapping, EntryIter *entries) {
    TableView table;
    if (native_mapping_size(mapping) < 0 || (IS(mapping, table) && !open_table(mapping, &table))) {
        return false;
    }
    *entries = (EntryIter){.mapping = mapping, .partition = IS(mapping, table) ? NULL : mapping};
    return true;
}

/* A partition appears at several indexes. Visit it only at the lowest one. */
static bool next_partition(EntryIter *entries) {
    CompactDict *partition;
    bool is_repeated;
    while (IS(entries->mapping, table)
           && (partition = native_partition_at(entries->mapping, (size_t)entries->next++, &is_repeated))) {
        if (!is_repeated) {
            entries->partition = (PyObject *)partition;
            entries->at = 0;
            return true;
        }
    }
    return false;
}

static bool next_of(EntryIter *entries, Entry *entry) {
    if (is_compact(entries->partition)) {
        const CompactDict *dict = (CompactDict *)entries->partition;
        bool is_present = entries->at < dict->size;
        if (is_present) {
            *entry = native_compact_at(dict, (size_t)entries->at++);
        }
        return is_present;
    }
    PyObject *key, *value;
    if (!PyDict_CheckExact(entries->partition) || !PyDict_Next(entries->partition, &entries->at, &key, &value)) {
        return false;
    }
    bool is_bytes = PyBytes_CheckExact(key);
    entry->key_object = is_bytes ? key : NULL;
    entry->lru = 0;
    entry->has_expiry = false;
    entry->key = (Slice){is_bytes ? PyBytes_AS_STRING(key) : NULL, is_bytes ? PyBytes_GET_SIZE(key) : 0};
    native_describe(value, entry);
    return true;
}

bool native_next_entry(EntryIter *entries, Entry *entry) {
    while (entries->partition == NULL || !next_of(entries, entry)) {
        if (!next_partition(entries)) {
            return false;
        }
    }
    return true;
}

/* -- Splitting and merging */

/* Install a partition at every index whose low `depth` bits equal `first`. */
static int install(const TableView *table, Py_ssize_t first, long depth, PyObject *partition) {
    PyObject *bits = PyLong_FromLong(depth);
    if (bits == NULL) {
        return -1;
    }
    for (Py_ssize_t at = first; at <= table->mask; at += (Py_ssize_t)1 << depth) {
        store_ref(&PyList_GET_ITEM(table->partitions, at), partition);
        store_ref(&PyList_GET_ITEM(table->depths, at), bits);
    }
    Py_DECREF(bits);
    return 0;
}

/* Double the directory. Every partition then appears twice as often. */
static int double_directory(TableView *table) {
    Py_ssize_t size = table->mask + 1;
    if (PyList_SetSlice(table->partitions, size, size, table->partitions) < 0
        || PyList_SetSlice(table->depths, size, size, table->depths) < 0) {
        return -1;
    }
    table->mask = 2 * size - 1;
    return native_store_number(&FIELD(table->self, table, _mask), table->mask);
}

static int split(TableView *table, Py_ssize_t index) {
    long depth = depth_of(table, index);
    CompactDict *old = partition_at(table, index);
    if (depth >= constants.DEPTH_MAX) {
        return 0;
    }
    Py_ssize_t bit = (Py_ssize_t)1 << depth;
    if (bit > table->mask && double_directory(table) < 0) {
        return -1;
    }
    CompactDict *half[2] = {native_compact_new(old->size, old->has_scores),
                            native_compact_new(old->size, old->has_scores)};
    int result = half[0] == NULL || half[1] == NULL ? -1 : 0;
    if (result == 0) {
        native_compact_split(old, bit, half);
        Py_ssize_t first = index & (bit - 1);
        result = install(table, first, depth + 1, (PyObject *)half[0]) < 0
            ? -1
            : install(table, first + bit, depth + 1, (PyObject *)half[1]);
    }
    Py_XDECREF(half[0]);
    Py_XDECREF(half[1]);
    return result;
}

static int merge(TableView *table, Py_ssize_t index) {
    long depth = depth_of(table, index);
    if (depth <= 0) {
        return 0;
    }
    Py_ssize_t bit = (Py_ssize_t)1 << (depth - 1);
    Py_ssize_t buddy = index ^ bit;
    CompactDict *one = partition_at(table, index), *other = partition_at(table, buddy);
    if (depth_of(table, buddy) != depth || one->size + other->size > constants.MERGED_MAX_ENTRIES) {
        return 0;
    }
    CompactDict *merged = native_compact_new(one->size + other->size, one->has_scores || other->has_scores);
    if (merged == NULL) {
        return -1;
    }
    native_compact_join(one, other, merged);
    int result = install(table, index & (bit - 1), depth - 1, (PyObject *)merged);
    Py_DECREF(merged);
    return result;
}

/* Count a new entry, and split its partition if it is too large. */
static int count_insertion(PyObject *mapping, PyObject *key) {
    TableView table;
    if (native_add(&FIELD(mapping, table, _size), 1) < 0) {
        return -1;
    }
    Py_ssize_t index = open_table(mapping, &table) ? index_of(&table, key) : -1;
    return index < 0 || partition_at(&table, index)->size <= constants.PARTITION_MAX_ENTRIES ? 0 : split(&table, index);
}

/* -- Single entries */

PyObject *native_mapping_get(PyObject *mapping, PyObject *key) {
    Entry entry;
    if (PyDict_CheckExact(mapping)) {
        return Py_XNewRef(PyDict_GetItemWithError(mapping, key));
    }
    CompactDict *dict = native_compact_for_key(mapping, key);
    if (dict == NULL) {
        return PyErr_Format(PyExc_TypeError, "expected a mapping and a bytes key");
    }
    return native_compact_find(dict, slice_of(key), PyObject_Hash(key), &entry) ? native_value_of(&entry) : NULL;
}

static int put_into_dict(PyObject *dict, PyObject *key, PyObject *value, PyObject **before) {
    Py_ssize_t size = PyDict_GET_SIZE(dict);
    if (before != NULL) {
        *before = Py_XNewRef(PyDict_GetItemWithError(dict, key));
    }
    return PyErr_Occurred() || PyDict_SetItem(dict, key, value) < 0 ? PUT_FAILED
        : PyDict_GET_SIZE(dict) != size                             ? PUT_ADDED
                                                                    : PUT_REPLACED;
}

int native_mapping_store(PyObject *mapping, PyObject *key, const Entry *entry, bool flat_only, PyObject **before) {
    CompactDict *dict = native_compact_for_key(mapping, key);
    if (dict == NULL) {
        PyErr_SetString(PyExc_TypeError, "expected a mapping and a bytes key");
        return PUT_FAILED;
    }
    int done = native_compact_store(dict, PyObject_Hash(key), entry, flat_only, before);
    return done == PUT_ADDED && IS(mapping, table) && count_insertion(mapping, key) < 0 ? PUT_FAILED : done;
}

int native_mapping_put(PyObject *mapping, PyObject *key, PyObject *value, bool flat_only, PyObject **before) {
    if (PyDict_CheckExact(mapping)) {
        return put_into_dict(mapping, key, value, before);
    }
    Entry entry = native_entry_of(key, value);
    return native_mapping_store(mapping, key, &entry, flat_only, before);
}

int native_delete(PyObject *mapping, PyObject *key) {
    TableView table;
    Py_ssize_t index = open_table(mapping, &table) ? index_of(&table, key) : -1;
    if (index < 0) {
        return PyObject_DelItem(mapping, key);
    }
    CompactDict *partition = partition_at(&table, index);
    if (!native_compact_remove(partition, key)) {
        PyErr_SetObject(PyExc_KeyError, key);
        return -1;
    }
    if (native_add(&FIELD(mapping, table, _size), -1) < 0) {
        return -1;
    }
    return partition->size < constants.MERGE_BELOW_ENTRIES ? merge(&table, index) : 0;
}

PyObject *table___contains__(PyObject *self, PyObject *key) {
    Entry entry;
    const CompactDict *partition = native_compact_for_key(self, key);
    if (partition == NULL) {
        return native_fallback(ORIGINAL(table___contains__), self, key, NULL);
    }
    return PyBool_FromLong(native_compact_find(partition, slice_of(key), PyObject_Hash(key), &entry));
}

/* This is also CompactDict.get. */
PyObject *table_get(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 1 || count > 2) {
        return PyErr_Format(PyExc_TypeError, "expected get(key, default)");
    }
    PyObject *missing = count == 2 ? args[1] : Py_None;
    PyObject *value = native_mapping_get(self, args[0]);
    return value != NULL || PyErr_Occurred() ? value : Py_NewRef(missing);
}

PyObject *table___delitem__(PyObject *self, PyObject *key) {
    if (native_compact_for_key(self, key) == NULL) {
        return native_fallback(ORIGINAL(table___delitem__), self, key, NULL);
    }
    return native_delete(self, key) < 0 ? NULL : Py_NewRef(Py_None);
}

/* -- Random sampling */

/* SplitMix64. */
static uint64_t next_random(uint64_t *state) {
    uint64_t mixed = *state += 0x9E3779B97F4A7C15u;
    mixed = (mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9u;
    mixed = (mixed ^ (mixed >> 27)) * 0x94D049BB133111EBu;
    return mixed ^ (mixed >> 31);
}

/* Return a number in [0, below). `below` must be less than 2**32. */
static uint64_t next_below(uint64_t *state, uint64_t below) {
    return (next_random(state) >> 32) * below >> 32;
}

/* Pick a partition with probability proportional to its size, by rejection sampling. */
static CompactDict *draw_partition(const TableView *table, Py_ssize_t size, uint64_t *state) {
    uint64_t bound = constants.SAMPLE_BOUND_FACTOR * (uint64_t)size;
    while (true) {
        uint64_t bits = next_random(state);
        Py_ssize_t index = (Py_ssize_t)(bits & (uint64_t)table->mask);
        CompactDict *partition = partition_at(table, index);
        long depth = depth_of(table, index);
        if ((bits >> 32) * bound >> 32 < (uint64_t)partition->size << depth) {
            return partition;
        }
    }
}

PyObject *table_random_key(PyObject *self, PyObject *rng) {
    PyObject *bits = PyLong_FromLong(64), *drawn = native_call(rng, name_getrandbits, bits, NULL);
    Py_DECREF(bits);
    if (drawn == NULL) {
        return NULL;
    }
    uint64_t state = PyLong_AsUnsignedLongLongMask(drawn);
    Py_DECREF(drawn);
    TableView table;
    Py_ssize_t size = native_mapping_size(self);
    bool fast_path = size > 0 && size < (Py_ssize_t)1 << 29 && open_table(self, &table);
    CompactDict *dict = fast_path ? draw_partition(&table, size, &state) : NULL;
    if (dict == NULL) {
        return native_fallback(ORIGINAL(table_random_key), self, rng, NULL);
    }
    Entry entry = native_compact_at(dict, next_below(&state, dict->size));
    return native_key_of(&entry);
}
