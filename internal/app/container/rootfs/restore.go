package rootfs

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/argon-cluster/argon/internal/host/runopts"
)

// Restore extracts the backup of a root file system from a tar stream to a new directory, whose parent must be readable
// only by root. within is the directory in the archive that is the root, or empty. maxBytes limits the size of the
// stream and of the result. The notes describe what a container will not see as it was.
func Restore(ctx context.Context, r io.Reader, within, dir string, maxBytes int64) (notes []string, _ error) {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	u, err := newUnpacker(ctx, dir, maxBytes)
	if err != nil {
		return nil, err
	}
	defer u.root.Close()
	u.isBackup = true
	stream := &tailReader{r: u.limit(r)}
	err = u.entries(stream, func(h *tar.Header, content io.Reader) (err error) {
		var inside bool
		if h.Name, inside = relativeTo(within, h.Name); !inside {
			return nil
		}
		if path.Join("/", h.Name) == "/etc" && h.Uid > runopts.MaxID {
			return fmt.Errorf("it belongs to user %d, so the archive has the host's IDs: "+
				"create it inside the container, or with vzdump or incus export", h.Uid)
		}
		if h.Typeflag == tar.TypeLink {
			if h.Linkname, inside = relativeTo(within, h.Linkname); !inside {
				return errors.New("the hard link leads out of the root file system")
			}
		}
		return u.entry(h, content)
	})
	if err != nil {
		return nil, err
	}
	if err := stream.checkTrailer(); err != nil {
		return nil, err
	}
	if len(u.created) == 0 {
		return nil, errors.New("the archive has no root file system")
	}
	if err := u.finishLayer(); err != nil {
		return nil, err
	}
	return u.losses(), nil
}

func relativeTo(dir, name string) (_ string, inside bool) {
	if dir == "" {
		return name, true
	}
	rest, inside := strings.CutPrefix(path.Clean("/"+name)+"/", path.Clean("/"+dir)+"/")
	return "./" + rest, inside
}

// tailReader detects a tar stream that ends between two entries, which package tar accepts.
type tailReader struct {
	r     io.Reader
	atEOF bool
}

func (t *tailReader) Read(p []byte) (int, error) {
	n, err := t.r.Read(p)
	t.atEOF = n == 0 && errors.Is(err, io.EOF)
	return n, err
}

// checkTrailer also reads the padding, so that a decompressor verifies its checksum.
func (t *tailReader) checkTrailer() error {
	if t.atEOF {
		return errors.New("damaged image: archive is truncated")
	}
	if _, err := io.Copy(io.Discard, t.r); err != nil {
		return readError(err)
	}
	return nil
}

func (u *unpacker) losses() (notes []string) {
	devices := 0
	for at := range u.devices {
		if !strings.HasPrefix(at, "dev/") {
			devices++
		}
	}
	if devices > 0 {
		notes = append(notes, "not imported: "+english.Plural(devices, "device node", "")+" outside /dev")
	}
	if u.lostACLEntries > 0 {
		notes = append(notes, "not imported: "+english.Plural(u.lostACLEntries, "ACL entry", "ACL entries")+
			" that the server cannot store, or for accounts that the container does not define")
	}
	if len(u.largeIDs) > 0 {
		notes = append(notes, fmt.Sprintf("the container has only the IDs up to %d: files of ID %d belong to nobody, and cannot be changed",
			runopts.MaxID, u.largeIDs[0]))
	}
	return notes
}
