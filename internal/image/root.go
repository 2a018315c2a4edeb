package image

import (
	"bufio"
	"cmp"
	"context"
	"io"
)

// Root describes the archive of a system container's files.
type Root struct {
	// Dir is the directory in the archive that is the root file system. Empty means the whole archive.
	Dir string
	// MinBytes is the minimum size of the file system. It is larger if the files need that.
	MinBytes int64
}

// ReceiveRoot is like Receive for a tar archive, which may be compressed. The result has one disk, a RootDisk.
func (s *Store) ReceiveRoot(ctx context.Context, r Request, root Root, progress func(Progress)) (*Received, error) {
	in, err := s.openInput(ctx, r, progress)
	if err != nil {
		return nil, err
	}
	defer in.close()
	f, err := s.temp()
	if err != nil {
		return nil, err
	}
	g := &Received{Format: Raw, store: s, file: f, trusted: true}
	err = s.restoreRoot(ctx, g, in.source, root)
	if err = cmp.Or(err, in.check(r.SHA256)); err != nil {
		g.Close()
		return nil, s.wrapNoSpace(err)
	}
	return g, nil
}

func (s *Store) restoreRoot(ctx context.Context, g *Received, src *source, root Root) error {
	buffered := bufio.NewReaderSize(src, peekSize)
	head, err := peek(buffered)
	if err != nil {
		return err
	}
	u, err := openDecompressor(head, buffered, src)
	if err != nil {
		return err
	}
	content := io.Reader(buffered)
	if u != nil {
		defer u.close()
		content = u
	}
	if g.Notes, err = s.apps.RestoreRoot(ctx, content, root, g.file); err != nil {
		return notImagef("%s", err)
	}
	about, err := g.file.Stat()
	if err != nil {
		return err
	}
	g.disks = []disk{{format: Raw, section: section{0, about.Size()}, virtual: about.Size()}}
	return nil
}
