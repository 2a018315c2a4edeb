package image

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"
)

// This file extracts a disk from a single-file tar archive. Some cloud images are shipped this way,
// as disk.raw in a tar.gz or tar.xz.

// holdsOneFile reports whether an archive contains exactly one file and that file is not an OVF
// descriptor.
func holdsOneFile(f io.ReaderAt, size int64) (bool, error) {
	archive, n := tar.NewReader(io.NewSectionReader(f, 0, size)), 0
	for {
		h, err := archive.Next()
		switch {
		case errors.Is(err, io.EOF):
			return n == 1, nil
		case err != nil:
			return false, notImagef("the tar archive is damaged or truncated: %v", err)
		case h.Typeflag == tar.TypeDir:
			continue
		}
		n++
		if n > 1 || !isFile(h) || strings.EqualFold(path.Ext(h.Name), ".ovf") {
			return false, nil
		}
	}
}

// isFile reports whether h is a regular or sparse file.
func isFile(h *tar.Header) bool { return h.Typeflag == tar.TypeReg || h.Typeflag == tar.TypeGNUSparse }

// extractOnlyFile replaces the received archive with its only file, whatever that file's name.
func (s *Store) extractOnlyFile(ctx context.Context, g *Received, size int64) error {
	archive := tar.NewReader(io.NewSectionReader(g.file, 0, size))
	for {
		h, err := archive.Next()
		if err != nil {
			return notImagef("the tar archive is damaged or truncated: %v", err)
		}
		if isFile(h) {
			break
		}
	}
	limit, err := s.maxDecompressedSize()
	if err != nil {
		return err
	}
	content := bufio.NewReaderSize(archive, peekSize)
	head, err := peek(content)
	if err != nil {
		return notImagef("the tar archive is damaged or truncated: %v", err)
	}
	format, err := detectFormat(head, "")
	if err != nil {
		return fmt.Errorf("file in tar archive: %w", err)
	}
	if format == OVA || format == Stream {
		return notImagef("the tar archive holds an archive, not a disk: unpack it first")
	}
	file, err := s.temp()
	if err != nil {
		return err
	}
	n, err := s.copyOut(ctx, file, content, limit)
	if err == nil && format == QCOW2 {
		_, err = padToSector(file, n)
	}
	if err != nil {
		discard(file)
		return err
	}
	discard(g.file)
	g.file, g.Format = file, format
	g.disks = []disk{{format: format, section: section{0, n}}}
	return nil
}

func (s *Store) copyOut(ctx context.Context, to *os.File, from io.Reader, limit int64) (int64, error) {
	out := &sparseWriter{f: to}
	n, err := copyWith(ctx, s.limitToFreeSpace(out), from, limit)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return 0, notImagef("the tar archive is truncated")
	}
	if err != nil {
		return 0, err
	}
	return n, out.finish()
}

// holdsAppImage reports whether an archive is a `docker save` archive or an OCI layout.
func holdsAppImage(f io.ReaderAt, size int64) bool {
	for archive := tar.NewReader(io.NewSectionReader(f, 0, size)); ; {
		h, err := archive.Next()
		if err != nil || strings.EqualFold(path.Ext(h.Name), ".ovf") {
			return false
		}
		if name := path.Clean(h.Name); name == "manifest.json" || name == "oci-layout" {
			return true
		}
	}
}
