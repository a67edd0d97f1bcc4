/* A library that counts the calls of the C library's allocator which return a block. A debug build of the server uses that
 * allocator. The count is the first eight bytes of the file NODEDB_SPEED_ALLOCATIONS, so reading it costs the server nothing.
 */

#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t), *__libc_memalign(size_t, size_t);

static uint64_t unshared, *count = &unshared;

static void *counted(void *block) {
    __atomic_add_fetch(count, 1, __ATOMIC_RELAXED);
    return block;
}

void *malloc(size_t size) {
    return counted(__libc_malloc(size));
}

void *calloc(size_t number, size_t size) {
    return counted(__libc_calloc(number, size));
}

void *realloc(void *block, size_t size) {
    return counted(__libc_realloc(block, size));
}

int posix_memalign(void **block, size_t alignment, size_t size) {
    return (*block = counted(__libc_memalign(alignment, size))) ? 0 : ENOMEM;
}

__attribute__((constructor)) static void share_count(void) {
    const char *path = getenv("NODEDB_SPEED_ALLOCATIONS");
    if (!path)
        return;
    int file = open(path, O_RDWR);
    count = mmap(NULL, sizeof *count, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (count == MAP_FAILED)
        abort();
    close(file);
}
