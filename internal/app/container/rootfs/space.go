package rootfs

import (
	"errors"
	"io"

	"github.com/argon-cluster/argon/internal/host"
)

// errLowSpace means that half of the disk space that was free at the start of unpacking has been
// used up.
var errLowSpace = errors.New("too little free disk space to unpack the image; free some, or wait until other images are unpacked")

// spaceCheckBytes is how much is written between two checks of the free space.
const spaceCheckBytes = 1 << 20

// spaceGuard stops unpacking once half of the initially free disk space has been used up. Unlike a
// byte limit, it also accounts for concurrent unpacks and for metadata such as extended attributes.
type spaceGuard struct {
	dir       string
	floor     uint64
	unchecked int
}

func newSpaceGuard(dir string) (*spaceGuard, error) {
	free, _, err := host.AvailableSpace(dir)
	return &spaceGuard{dir: dir, floor: free / 2}, err
}

// use notes that n bytes are about to be written.
func (g *spaceGuard) use(n int) error {
	if g.unchecked += n; g.unchecked < spaceCheckBytes {
		return nil
	}
	g.unchecked = 0
	free, _, err := host.AvailableSpace(g.dir)
	if err == nil && free <= g.floor {
		return errLowSpace
	}
	return err
}

// guardedReader reads data that will be written to the file system that a spaceGuard monitors.
type guardedReader struct {
	r     io.Reader
	space *spaceGuard
}

func (g guardedReader) Read(p []byte) (int, error) {
	n, err := g.r.Read(p)
	if spaceErr := g.space.use(n); spaceErr != nil {
		return 0, spaceErr
	}
	return n, err
}
