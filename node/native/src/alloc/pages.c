/* The page allocator: spans carved from one reserved address range.

   Invariants: adjacent free spans with the same state are merged. Dirty pages are reused before clean ones. Resident
   memory grows only while at most DIRTY_KEPT_BYTES are dirty. */

#include "alloc.h"
#include <sys/mman.h>
#include <sys/sysinfo.h>
#include <unistd.h>

#define RESERVED_FACTOR 4 /* multiple of physical memory and swap; address space is free, and gaps use some */
#define GROWTH_BYTES (16 << 20)
#define DIRTY_KEPT_BYTES (8 << 20)
#define BINS 256
#define WORD_BITS 64

struct pages native_pages;

static size_t page_count;     /* pages made writable so far */
static Span *records, *spare; /* span records (one reserved per page), and their free list */
static size_t record_count;

/* Free spans by state and size class, and a bitmap of the non-empty lists. */
static Span *bins[2][BINS];
static uint64_t filled[2][BINS / WORD_BITS];

bool native_reserve_pages(void) {
    struct sysinfo machine;
    if (sizeof(void *) < 8 || sysinfo(&machine) < 0) {
        return false;
    }
    native_pages.shift = (unsigned)__builtin_ctzl((unsigned long)sysconf(_SC_PAGESIZE));
    size_t count = RESERVED_FACTOR * pages_for((machine.totalram + machine.totalswap) * machine.mem_unit);
    count = count < UINT32_MAX ? count : UINT32_MAX;
    size_t size = bytes_of(count), map_bytes = bytes_of(pages_for(count * sizeof(Span *)));
    char *base = mmap(NULL, size + map_bytes + count * sizeof(Span), PROT_NONE,
                      MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (base == MAP_FAILED) {
        return false;
    }
    native_pages.base = base;
    native_pages.reserved_bytes = size;
    native_pages.spans = (Span **)(base + size);
    records = (Span *)(base + size + map_bytes);
    return true;
}

/* -- Spans */

static Span *set_range(Span *span, size_t first, size_t count) {
    span->first = (uint32_t)first;
    span->count = (uint32_t)count;
    return native_pages.spans[first] = native_pages.spans[first + count - 1] = span;
}

static Span *new_span(size_t first, size_t count) {
    Span *span = spare != NULL ? spare : &records[record_count++];
    spare = span->next;
    *span = (Span){.state = SPAN_USED};
    return set_range(span, first, count);
}

/* Shrink a span to `count` pages, and return the remainder as a new span. */
static Span *split(Span *span, size_t count) {
    Span *rest = new_span(span->first + count, span->count - count);
    set_range(span, span->first, count);
    return rest;
}

static Span *join(Span *span, Span *after) {
    after->next = spare;
    spare = after;
    return set_range(span, span->first, span->count + after->count);
}

static Span *span_after(const Span *span) {
    return span->first + span->count < page_count ? native_pages.spans[span->first + span->count] : NULL;
}

/* -- Free spans */

static size_t bin_of(size_t count) {
    return class_of(count) < BINS ? class_of(count) : BINS - 1;
}

static Span *leave_bin(Span *span) {
    size_t bin = bin_of(span->count);
    unlink_span(&bins[span->state][bin], span);
    if (bins[span->state][bin] == NULL) {
        filled[span->state][bin / WORD_BITS] &= ~((uint64_t)1 << bin % WORD_BITS);
    }
    native_pages.dirty_bytes -= span->state == SPAN_DIRTY ? bytes_of(span->count) : 0;
    span->state = SPAN_USED;
    return span;
}

/* Mark a span as free, and return it merged with its neighbors. */
static Span *enter_bin(Span *span, SpanState state) {
    Span *before = span->first > 0 ? native_pages.spans[span->first - 1] : NULL, *after = span_after(span);
    if (before != NULL && before->state == state) {
        span = join(leave_bin(before), span);
    }
    if (after != NULL && after->state == state) {
        span = join(span, leave_bin(after));
    }
    size_t bin = bin_of(span->count);
    span->state = state;
    link_span(&bins[state][bin], span);
    filled[state][bin / WORD_BITS] |= (uint64_t)1 << bin % WORD_BITS;
    native_pages.dirty_bytes += state == SPAN_DIRTY ? bytes_of(span->count) : 0;
    return span;
}

/* Return a free span of at least `count` pages from the smallest possible size class, or NULL. */
static Span *best_fit(SpanState state, size_t count) {
    size_t bin = bin_of(count);
    if (bins[state][bin] != NULL && bins[state][bin]->count >= count) {
        return bins[state][bin];
    }
    for (bin++; bin < BINS; bin = (bin / WORD_BITS + 1) * WORD_BITS) {
        uint64_t larger = filled[state][bin / WORD_BITS] >> bin % WORD_BITS;
        if (larger != 0) {
            return bins[state][bin + (size_t)__builtin_ctzll(larger)];
        }
    }
    return NULL;
}

/* Take up to `count` pages from the start of a free span. */
static Span *cut(Span *span, size_t count) {
    SpanState state = span->state;
    if (leave_bin(span)->count > count) {
        enter_bin(split(span, count), state);
    }
    return span;
}

/* -- Growing and purging */

static bool make_writable(void *start, size_t size) {
    return mprotect(start, size, PROT_READ | PROT_WRITE) == 0;
}

/* Extend the arena. Returns a clean span of at least `count` pages, or NULL. */
static Span *grow(size_t count) {
    size_t first = page_count, all = first + count + pages_for(GROWTH_BYTES);
    if (bytes_of(all) > native_pages.reserved_bytes || !make_writable(native_pages.base, bytes_of(all))
        || !make_writable(native_pages.spans, all * sizeof(Span *)) || !make_writable(records, all * sizeof(Span))) {
        return NULL;
    }
    page_count = all;
    POISON(native_pages.base + bytes_of(first), bytes_of(all - first));
    return enter_bin(new_span(first, all - first), SPAN_CLEAN);
}

static void zero_pages(const Span *span, size_t count) {
    UNPOISON(start_of(span), bytes_of(count));
    memset(start_of(span), 0, bytes_of(count));
    POISON(start_of(span), bytes_of(count));
}

void native_purge(size_t size) {
    for (size_t left = pages_for(size); left > 0 && native_pages.dirty_bytes > 0;) {
        Span *span = cut(best_fit(SPAN_DIRTY, 1), left);
        left -= span->count;
        if (madvise(start_of(span), bytes_of(span->count), MADV_DONTNEED) < 0) {
            zero_pages(span, span->count); /* madvise fails for locked pages, but clean pages must be zero */
        }
        enter_bin(span, SPAN_CLEAN);
    }
}

void native_purge_for(size_t size) {
    size_t surplus = native_pages.dirty_bytes > DIRTY_KEPT_BYTES ? native_pages.dirty_bytes - DIRTY_KEPT_BYTES : 0;
    native_purge(size < surplus ? size : surplus);
}

/* -- Spans in use */

static Span *use(Span *span, size_t count) {
    bool is_clean = span->state == SPAN_CLEAN;
    cut(span, count);
    native_pages.active_bytes += bytes_of(count);
    if (is_clean) {
        native_purge_for(bytes_of(count));
    }
    return span;
}

Span *native_take_span(size_t count, bool zeroed) {
    Span *span = best_fit(SPAN_DIRTY, count);
    if (span != NULL && zeroed) {
        zero_pages(span, count);
    }
    span = span != NULL ? span : best_fit(SPAN_CLEAN, count);
    span = span != NULL ? span : grow(count);
    return span != NULL ? use(span, count) : NULL;
}

void native_free_span(Span *span) {
    POISON(start_of(span), bytes_of(span->count));
    native_pages.active_bytes -= bytes_of(span->count);
    enter_bin(span, SPAN_DIRTY);
}

bool native_resize_span(Span *span, size_t count) {
    if (count < span->count) {
        native_free_span(split(span, count));
    }
    size_t available = span->count;
    for (Span *after = span_after(span); available < count; after = span_after(after)) {
        if (after == NULL || after->state == SPAN_USED) {
            return false;
        }
        available += after->count;
    }
    while (span->count < count) {
        Span *after = span_after(span);
        join(span, use(after, after->count < count - span->count ? after->count : count - span->count));
    }
    return true;
}
