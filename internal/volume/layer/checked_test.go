package layer

import (
	"bytes"
	"io/fs"
	"path/filepath"
	"testing"

	"pgregory.net/rapid"
)

// killedFile fails every write after a number of them, as if the process had been killed.
type killedFile struct {
	File
	left *int
}

func (k killedFile) WriteAt(p []byte, off int64) (int, error) {
	if *k.left--; *k.left < 0 {
		return 0, fs.ErrClosed
	}
	return k.File.WriteAt(p, off)
}

// A client repeats an interrupted write, so the same page can be interrupted again and again.
func TestInterruptedWritesLeaveNoMismatch(t *testing.T) {
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		const size = 2 * pageSize
		left := 0
		open := func(name string, size int64) File {
			f, err := emptyFile(OS{}, filepath.Join(dir, name), size)
			if err != nil {
				t.Fatal(err)
			}
			return killedFile{f, &left}
		}
		c := newCheckedFile(open("data", size), open("sums", sumsSize(size, pageSize)), pageSize)
		defer c.Close()
		c.settled, c.onMismatch = make(stripeCache, 1), func() {}
		for i := range byte(10) {
			left = rapid.IntRange(0, 3).Draw(t, "writes")
			p := bytes.Repeat([]byte{i + 1}, rapid.SampledFrom([]int{sectorSize, pageSize, size}).Draw(t, "length"))
			_ = c.put(spanOf(p, 0), p, false)
			if err := c.ReadAt(make([]byte, size), 0); err != nil {
				t.Fatal(err)
			}
		}
	})
}
