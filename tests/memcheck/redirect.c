// Makes valgrind replace jemalloc's functions with the C library's. Valgrind cannot see the bounds of jemalloc's
// allocations, so it would miss overruns and uses after free.

#include <stdlib.h>
#include <string.h>
#include <valgrind/valgrind.h>

#define REPLACE(name) I_REPLACE_SONAME_FNNAME_ZU(NONE, _rjem_##name)

// The encoding of MALLOCX_ALIGN and MALLOCX_ZERO in jemalloc's flags.
#define ALIGNMENT(flags) ((size_t)1 << ((flags) & 0x3f))
#define ZERO 0x40

static void *allocate(size_t size, int flags) {
    void *start = NULL;
    if (posix_memalign(&start, ALIGNMENT(flags) < 8 ? 8 : ALIGNMENT(flags), size) != 0) return NULL;
    return flags & ZERO ? memset(start, 0, size) : start;
}

size_t malloc_usable_size(void *start);

void *REPLACE(malloc)(size_t size) { return malloc(size); }
void *REPLACE(calloc)(size_t count, size_t size) { return calloc(count, size); }
void *REPLACE(realloc)(void *start, size_t size) { return realloc(start, size); }
void *REPLACE(mallocx)(size_t size, int flags) { return allocate(size, flags); }
void REPLACE(sdallocx)(void *start, size_t size, int flags) { free(start); }

void *REPLACE(rallocx)(void *start, size_t size, int flags) {
    void *moved = allocate(size, flags);
    if (moved == NULL) return NULL;
    size_t old_size = malloc_usable_size(start);
    memcpy(moved, start, old_size < size ? old_size : size);
    free(start);
    return moved;
}
