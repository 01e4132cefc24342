/* LRU, LRM and LFU metadata (node/storage/keyspace/accesses.py), stored in each key's entry block. */

#include "../native.h"
#include <stdint.h>

enum { USED = 1, MODIFIED, FREQUENCY }; /* kinds of metadata, numbered as in Python */

/* Return true with probability 1 / `among` (xorshift). */
static bool one_in(uint32_t among) {
    static uint32_t state = 2463534242u;
    state ^= state << 13;
    state ^= state >> 17;
    state ^= state << 5;
    return among <= 1 || state % among == 0;
}

/* Return the time since `then` on a clock that wraps at `wrap`. A time slightly in the future counts as now. */
static long elapsed(long long now, uint32_t then, Py_ssize_t wrap) {
    long long age = (now - then) & wrap;
    return (wrap - age) * constants.AHEAD_SHARE > wrap ? (long)age : 0;
}

/* Return the LFU counter after decay (Redis: LFUDecrAndReturn). */
static long frequency_of(PyObject *accesses, uint32_t lru, uint32_t minute) {
    long decay_minutes = int_of(FIELD(accesses, accesses, decay_minutes));
    long age = elapsed(minute, lru >> constants.FREQUENCY_BITS, constants.MINUTE_MAX);
    long frequency = (long)(lru & (uint32_t)constants.FREQUENCY_MAX) - (decay_minutes > 0 ? age / decay_minutes : 0);
    return frequency > 0 ? frequency : 0;
}

/* Return the LFU metadata after one more access (Redis: LFULogIncr). */
static uint32_t increment_lfu(PyObject *accesses, long frequency, uint32_t minute) {
    long above = frequency > constants.FREQUENCY_INITIAL ? frequency - constants.FREQUENCY_INITIAL : 0;
    long log_factor = int_of(FIELD(accesses, accesses, log_factor));
    if (frequency < constants.FREQUENCY_MAX && one_in((uint32_t)(above * log_factor + 1))) {
        frequency++;
    }
    return minute << constants.FREQUENCY_BITS | (uint32_t)frequency;
}

/* A key's location and metadata, and the current time. */
typedef struct {
    CompactDict *keys;
    size_t at;
    uint32_t kind, minute, lru;
    long long tick;
    bool is_known;
} KeyInfo;

static void read_metadata(PyObject *accesses, uint32_t lru, KeyInfo *info) {
    long long now_ms = int_of(FIELD(FIELD(accesses, accesses, clock), clock, unix_ms));
    info->kind = (uint32_t)int_of(FIELD(accesses, accesses, kind));
    info->tick = now_ms >> constants.TICK_SHIFT;
    info->minute = info->kind == FREQUENCY ? (uint32_t)(now_ms / constants.MINUTE_MS) : 0;
    info->is_known = lru >> constants.METADATA_BITS == info->kind;
    info->lru = lru & (uint32_t)constants.METADATA_MAX;
}

/* Fill `info`. Returns false if the key does not exist. */
static bool locate(PyObject *accesses, PyObject *database, PyObject *key, KeyInfo *info) {
    Entry entry;
    bool is_valid = IS(accesses, accesses) && IS(database, database) && PyBytes_CheckExact(key);
    info->keys = is_valid ? native_compact_for_key(native_slot_mapping(database, key), key) : NULL;
    if (info->keys == NULL || !native_compact_locate(info->keys, key, &info->at, &entry)) {
        return false;
    }
    read_metadata(accesses, entry.lru, info);
    return true;
}

static void put(const KeyInfo *info, uint32_t lru) {
    native_compact_set_lru(info->keys, info->at,
                           info->kind << constants.METADATA_BITS | (lru & (uint32_t)constants.METADATA_MAX));
}

void native_record_access(PyObject *database, PyObject *key, bool written) {
    PyObject *accesses = FIELD(database, database, accesses);
    KeyInfo info;
    if (!locate(accesses, database, key, &info)) {
        return;
    }
    bool is_access = info.kind == MODIFIED ? written : FIELD(accesses, accesses, tracks_reads) == Py_True;
    if (!is_access && (info.is_known || !written)) {
        return;
    }
    if (info.kind != FREQUENCY) {
        put(&info, (uint32_t)info.tick);
    } else if (!written) {
        long frequency = info.is_known ? frequency_of(accesses, info.lru, info.minute) : constants.FREQUENCY_INITIAL;
        put(&info, increment_lfu(accesses, frequency, info.minute));
    } else if (!info.is_known) { /* an existing key was already counted by its lookup */
        put(&info, info.minute << constants.FREQUENCY_BITS | (uint32_t)constants.FREQUENCY_INITIAL);
    }
}

PyObject *accesses_get(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    KeyInfo info;
    if (count != 2) {
        return PyErr_Format(PyExc_TypeError, "expected get(database, key)");
    }
    return PyLong_FromLong(locate(self, args[0], args[1], &info) && info.is_known ? (long)info.lru : -1);
}

PyObject *accesses__put(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    KeyInfo info;
    if (count != 3 || !PyLong_CheckExact(args[2])) {
        return PyErr_Format(PyExc_TypeError, "expected _put(database, key, metadata)");
    }
    if (locate(self, args[0], args[1], &info)) {
        put(&info, (uint32_t)PyLong_AsUnsignedLongMask(args[2]));
    }
    Py_RETURN_NONE;
}

/* Accesses._rank. */
static long long rank_of(PyObject *self, const KeyInfo *info) {
    if (info->kind == FREQUENCY) {
        return info->is_known ? frequency_of(self, info->lru, info->minute) : constants.FREQUENCY_INITIAL;
    }
    long long since = int_of(FIELD(self, accesses, _since_ms)) >> constants.TICK_SHIFT;
    return info->is_known ? info->tick - elapsed(info->tick, info->lru, constants.METADATA_MAX) - since : 0;
}

#define LOWEST_MAX 256
#define GROUPS_AHEAD 2

typedef struct {
    long long rank;
    const CompactDict *keys;
    int at, metadata;
} Ranked;

/* A group that is a whole slot is ranked in place, so that only the chosen keys become objects. */
PyObject *accesses_find_lowest(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    Ranked lowest[LOWEST_MAX + 1];
    Py_ssize_t size = 0, wanted = count == 3 && PyList_CheckExact(args[1]) ? int_of(args[2]) : -1;
    if (wanted < 0 || wanted > LOWEST_MAX) {
        return native_fallback_args(ORIGINAL(accesses_find_lowest), self, args, count);
    }
    PyObject **groups = PySequence_Fast_ITEMS(args[1]);
    for (Py_ssize_t i = 0; i < Py_SIZE(args[1]); i++) {
        if (is_compact(groups[i])) {
            prefetch(((CompactDict *)groups[i])->cells);
        } else if (!PyList_CheckExact(groups[i])) {
            return native_fallback_args(ORIGINAL(accesses_find_lowest), self, args, count);
        }
    }
    for (Py_ssize_t i = 0; i < Py_SIZE(args[1]); i++) {
        PyObject *ahead = groups[(i + GROUPS_AHEAD) % Py_SIZE(args[1])];
        if (is_compact(ahead)) {
            native_compact_prefetch((CompactDict *)ahead, ((CompactDict *)ahead)->size);
        }
        for (Py_ssize_t at = 0, stop = PyObject_Size(groups[i]); at < stop; at++) {
            KeyInfo info = {(CompactDict *)groups[i], (size_t)at};
            if (is_compact(groups[i])) {
                read_metadata(self, native_compact_at(info.keys, info.at).lru, &info);
            } else if (!locate(self, args[0], PyList_GET_ITEM(groups[i], at), &info)) {
                continue;
            }
            Ranked next = {rank_of(self, &info), info.keys, (int)info.at, info.is_known ? (int)info.lru : -1};
            Py_ssize_t place = size;
            for (; place > 0 && lowest[place - 1].rank > next.rank; place--) {
                lowest[place] = lowest[place - 1];
            }
            lowest[place] = next;
            size += size < wanted;
        }
    }
    PyObject *found = PyList_New(size);
    for (Py_ssize_t i = 0; found != NULL && i < size; i++) {
        Entry entry = native_compact_at(lowest[i].keys, (size_t)lowest[i].at);
        PyObject *item = Py_BuildValue("LONi", lowest[i].rank, args[0], native_key_of(&entry), lowest[i].metadata);
        if ((PyList_GET_ITEM(found, i) = item) == NULL) {
            Py_CLEAR(found);
        }
    }
    return found;
}
