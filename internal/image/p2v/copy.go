package p2v

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"
	"time"
)

// Target is the destination volume.
type Target interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// Pass holds the statistics of one copy pass.
type Pass struct {
	// Copied is the number of bytes that differed, and Size is the size of the disk.
	Copied, Size int64
	// Compared is the time spent comparing checksums. Every pass compares the whole disk, so the
	// final pass takes at least that long.
	Compared time.Duration
}

// checksumScript prints one checksum per block, in order. It first drops the block device's page
// cache, which may hold stale data from the previous pass. The cache becomes stale because Linux
// keeps it while any of the device's partitions is mounted, and because file system writes bypass
// it.
const checksumScript = `D=%s
if [ -b "$D" ] && [ $(uname) = Linux ]; then
	blockdev --flushbufs "$D" || echo 1 >/proc/sys/vm/drop_caches || exit 1
fi
n=0
while [ $n -lt %d ]; do
	dd if="$D" bs=%d skip=$n count=1 2>/dev/null | %s || exit 1
	n=$(expr $n + 1)
done
`

// sendBlocksScript writes the listed blocks to stdout.
const sendBlocksScript = `D=%s
while read n; do
	dd if="$D" bs=%d skip=$n count=1 2>/dev/null || { echo "cannot read block $n on the host (block size %[2]d bytes)" >&2; exit 1; }
done <<'END'
%[3]s
END
`

// retryHint is the advice appended to the error of a failed copy.
const retryHint = "fix the problem and run the command again; copied data is kept"

// Copy makes the target volume identical to the host's disk, except for data that is written to the
// disk during the copy. It calls progress with the bytes done and the total, first while comparing
// and then while copying. A failed Copy can be repeated and keeps the data already copied.
func (h Host) Copy(
	ctx context.Context, disk string, info HostInfo, to Target, progress func(phase string, done, total int64),
) (Pass, error) {
	began := time.Now()
	differ, err := h.compare(ctx, disk, info, to, progress)
	if err != nil {
		return Pass{}, fmt.Errorf("compare %s with the volume: %w; %s", disk, err, retryHint)
	}
	p := Pass{Size: info.Size, Compared: time.Since(began)}
	for _, n := range differ {
		p.Copied += info.length(n)
	}
	if err := h.fetch(ctx, disk, info, differ, to, func(done int64) { progress("copying", done, p.Copied) }); err != nil {
		return Pass{}, fmt.Errorf("copy %s: %w; %s", disk, err, retryHint)
	}
	if err := to.Flush(); err != nil {
		return Pass{}, fmt.Errorf("copy %s: flush the volume: %w", disk, err)
	}
	return p, nil
}

// length returns the size of a block in bytes. The last block may be short.
func (a HostInfo) length(block int64) int64 { return min(BlockSize, a.Size-block*BlockSize) }

// compare returns the indexes of the blocks that differ.
func (h Host) compare(
	ctx context.Context, disk string, info HostInfo, with io.ReaderAt, progress func(string, int64, int64),
) (differ []int64, err error) {
	count := (info.Size + BlockSize - 1) / BlockSize
	err = h.runWithIdleTimeout(ctx, fmt.Sprintf(bourne(checksumScript), quote(disk), count, BlockSize, info.sum),
		func(out io.Reader) error {
			lines, own := bufio.NewScanner(out), make([]byte, BlockSize)
			for n := range count {
				if !lines.Scan() {
					return errTruncatedOutput
				}
				theirs, err := info.sum.parse(lines.Text())
				if err != nil {
					return err
				}
				own := own[:info.length(n)]
				if _, err := with.ReadAt(own, n*BlockSize); err != nil {
					return fmt.Errorf("read volume: %w", err)
				}
				if info.sum.compute(own) != theirs {
					differ = append(differ, n)
				}
				progress("comparing", min((n+1)*BlockSize, info.Size), info.Size)
			}
			return nil
		})
	return differ, err
}

func (h Host) fetch(ctx context.Context, disk string, info HostInfo, indexes []int64, to io.WriterAt, progress func(int64)) error {
	if len(indexes) == 0 {
		return nil
	}
	list := strings.Trim(fmt.Sprint(indexes), "[]")
	script := fmt.Sprintf(sendBlocksScript, quote(disk), BlockSize, strings.ReplaceAll(list, " ", "\n"))
	return h.runWithIdleTimeout(ctx, script, func(out io.Reader) error {
		data, done := make([]byte, BlockSize), int64(0)
		for _, n := range indexes {
			data := data[:info.length(n)]
			if _, err := io.ReadFull(out, data); err != nil {
				return errTruncatedOutput
			}
			if _, err := to.WriteAt(data, n*BlockSize); err != nil {
				return fmt.Errorf("write volume: %w", err)
			}
			done += int64(len(data))
			progress(done)
		}
		return nil
	})
}
