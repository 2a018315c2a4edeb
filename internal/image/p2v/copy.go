package p2v

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"
	"time"
)

// Target is the volume that is copied to.
type Target interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// Pass is what one copy has done.
type Pass struct {
	// Copied are the bytes that differed, Size is all of the disk.
	Copied, Size int64
	// Compared is how long it took to find them. The last copy takes at least that long.
	Compared time.Duration
}

// sums prints one line for each block from the beginning on. Linux keeps what was read of a disk for as
// long as a partition is mounted, and file systems write past that: the copy before would be read again.
const sums = `D=%s
if [ -b "$D" ] && [ $(uname) = Linux ]; then
	blockdev --flushbufs "$D" || echo 1 >/proc/sys/vm/drop_caches || exit 1
fi
n=0
while [ $n -lt %d ]; do
	dd if="$D" bs=%d skip=$n count=1 2>/dev/null | %s || exit 1
	n=$(expr $n + 1)
done
`

// blocks sends those that are named.
const blocks = `D=%s
while read n; do
	dd if="$D" bs=%d skip=$n count=1 2>/dev/null || { echo "the host can't read its block $n, of %[2]d bytes each" >&2; exit 1; }
done <<'END'
%[3]s
END
`

// again is what to do after a copy has failed.
const again = "when that is mended begin again: what was copied stays"

// Copy makes the volume what the disk is, as far as nobody writes to that meanwhile. progress is told how many
// bytes are done of how many: first those that are compared, then those that are copied. If it fails, it can be
// begun again: what is there stays.
func (h Host) Copy(ctx context.Context, disk string, about About, to Target, progress func(what string, done, total int64)) (Pass, error) {
	began := time.Now()
	differ, err := h.compare(ctx, disk, about, to, progress)
	if err != nil {
		return Pass{}, fmt.Errorf("compare %s: %w; %s", disk, err, again)
	}
	p := Pass{Size: about.Size, Compared: time.Since(began)}
	for _, n := range differ {
		p.Copied += about.length(n)
	}
	if err := h.fetch(ctx, disk, about, differ, to, func(done int64) { progress("copying", done, p.Copied) }); err != nil {
		return Pass{}, fmt.Errorf("copy %s: %w; %s", disk, err, again)
	}
	if err := to.Flush(); err != nil {
		return Pass{}, fmt.Errorf("copy %s: flush the volume: %w", disk, err)
	}
	return p, nil
}

// length is that of a block: the last one may be shorter.
func (a About) length(block int64) int64 { return min(BlockSize, a.Size-block*BlockSize) }

// compare returns the blocks that differ.
func (h Host) compare(ctx context.Context, disk string, about About, with io.ReaderAt, progress func(string, int64, int64)) (differ []int64, err error) {
	count := (about.Size + BlockSize - 1) / BlockSize
	err = h.read(ctx, fmt.Sprintf(bourne(sums), quote(disk), count, BlockSize, about.sum), func(out io.Reader) error {
		lines, own := bufio.NewScanner(out), make([]byte, BlockSize)
		for n := range count {
			if !lines.Scan() {
				return errCutShort
			}
			theirs, err := about.sum.said(lines.Text())
			if err != nil {
				return err
			}
			own := own[:about.length(n)]
			if _, err := with.ReadAt(own, n*BlockSize); err != nil {
				return fmt.Errorf("read the volume: %w", err)
			}
			if about.sum.of(own) != theirs {
				differ = append(differ, n)
			}
			progress("comparing", min((n+1)*BlockSize, about.Size), about.Size)
		}
		return nil
	})
	return differ, err
}

func (h Host) fetch(ctx context.Context, disk string, about About, wanted []int64, to io.WriterAt, progress func(int64)) error {
	if len(wanted) == 0 {
		return nil
	}
	list := strings.Trim(fmt.Sprint(wanted), "[]")
	script := fmt.Sprintf(blocks, quote(disk), BlockSize, strings.ReplaceAll(list, " ", "\n"))
	return h.read(ctx, script, func(out io.Reader) error {
		data, done := make([]byte, BlockSize), int64(0)
		for _, n := range wanted {
			data := data[:about.length(n)]
			if _, err := io.ReadFull(out, data); err != nil {
				return errCutShort
			}
			if _, err := to.WriteAt(data, n*BlockSize); err != nil {
				return fmt.Errorf("write to the volume: %w", err)
			}
			done += int64(len(data))
			progress(done)
		}
		return nil
	})
}
