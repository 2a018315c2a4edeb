package image

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// Request describes an import. Exactly one of Data and URL must be set.
type Request struct {
	Data io.Reader
	// URL is the address to download. The URL and any redirects must use https. Plain http is also
	// allowed if SHA256 is set.
	URL string
	// Format is the format after decompression. If empty, it is detected.
	Format Format
	// SHA256 is the expected hex digest of the file as supplied. If empty, it is not checked.
	SHA256 string
	// ChecksumsURL, if set, is the https URL of a checksum list. The downloaded file must match an entry.
	ChecksumsURL string
	// Size is the length of Data in bytes, or 0 if unknown.
	Size int64
	// Name is the executable's name inside the image, if Data is an executable.
	Name string
	// Login is used if URL refers to a registry.
	Login Login
	// Architectures lists the architectures to import from an app image. The default is the host's.
	Architectures []argonv1.Architecture
}

// Progress reports the state of a running import.
type Progress struct {
	Phase       string // "receiving", "downloading", "unpacking", "converting", "checking"
	Done, Total int64  // bytes; Total is 0 if unknown
}

// Staged is an imported image that is not yet recorded in the catalog. Store.List omits the image
// until Done is called, so that its file is not mistaken for an orphan that has no catalog record.
type Staged struct {
	Format Format
	Hints  Hints
	// Size is the virtual disk size in bytes, a multiple of 512. A kernel or an initrd has its own size.
	Size int64
	// SHA256 is the hex digest of the raw image.
	SHA256 string
	// App is set if Format.IsBuilt is true.
	App AppInfo
	// Architectures lists the architectures that the image is known to run on.
	Architectures []argonv1.Architecture

	store *Store
	id    string
}

// Done marks the image as recorded in the catalog.
func (g *Staged) Done() {
	g.store.mu.Lock()
	defer g.store.mu.Unlock()
	delete(g.store.staged, g.id)
}

// Discard deletes the image.
func (g *Staged) Discard() error {
	err := g.store.Remove(g.id)
	g.Done()
	return err
}

// Import stores an image under a new ID. On success the image is durable, and the caller must call
// Done or Discard. On error nothing is left behind. Errors include ErrNotImage, ErrChecksum,
// ErrNoSpace and any error from reading Data. progress is called on the calling goroutine.
func (s *Store) Import(ctx context.Context, id string, r Request, progress func(Progress)) (*Staged, error) {
	if r.Format.IsBuilt() {
		return s.importApp(ctx, id, r, progress)
	}
	if r.Format.IsBootFile() {
		return s.importBootFile(ctx, id, r, progress)
	}
	if _, err := s.path(id); err != nil {
		return nil, err
	}
	g, err := s.receiveAny(ctx, r, progress)
	if err != nil {
		return nil, err
	}
	defer g.Close()
	if g.Format == App {
		return s.importDetectedApp(ctx, id, r, g, progress)
	}
	if n := len(g.Disks()); n != 1 {
		return nil, fmt.Errorf("the OVA contains %d disks, but %w", n, ErrSingleDisk)
	}
	if g.disks[0].empty {
		return nil, notImagef("cannot create an image: the OVA's only disk is empty")
	}
	raw, size, err := g.raw(ctx, progress)
	if err != nil {
		return nil, s.wrapNoSpace(err)
	}
	defer discard(raw)
	head, err := readHead(raw, size)
	if err != nil {
		return nil, err
	}
	staged := &Staged{Format: g.Format, Hints: g.Hints}
	if g.Format == Raw && iso9660.matches(head) {
		staged.Format = ISO
	} else if a := g.Model.GetArchitecture(); a != argonv1.Architecture_ARCHITECTURE_UNSPECIFIED {
		staged.Architectures = []argonv1.Architecture{a}
	} else {
		staged.Architectures = diskArchitecture(head)
	}
	return s.stage(ctx, id, raw, staged, progress)
}

// Received is a file that has been received, decompressed and validated, but not converted.
type Received struct {
	Format Format
	// Hints and MACs come from an OVA. MACs holds the address of each NIC, or "" if it is
	// unspecified.
	Hints Hints
	MACs  []string
	// UUID is the system UUID in an OVA, or "".
	UUID string
	// Model is the hardware model that best matches the machine described in an OVA, or nil. Notes
	// describes how Model differs from that machine's original hardware.
	Model *argonv1.Model
	Notes []string

	store *Store
	file  *os.File
	disks []disk
	// digest identifies the file as it was supplied.
	digest string
	// trusted is set if the user specified the raw format. The disk's size is then not checked
	// against its partition table.
	trusted bool
}

// disk is one disk in a received file.
type disk struct {
	format Format
	section
	virtual int64 // bytes
	// empty is set for a blank disk, which has no file.
	empty bool
}

// Receive stores and validates a file, which is kept until Close. It returns the same errors as
// Import.
func (s *Store) Receive(ctx context.Context, r Request, progress func(Progress)) (*Received, error) {
	g, err := s.receiveAny(ctx, r, progress)
	if err == nil && g.Format == App {
		g.Close()
		return nil, notImagef("the file is a container image, not a disk: import it as an image, or run it as an app")
	}
	return g, err
}

// receiveAny is like Receive, but also accepts the archive of an app image.
func (s *Store) receiveAny(ctx context.Context, r Request, progress func(Progress)) (*Received, error) {
	f, err := s.temp()
	if err != nil {
		return nil, err
	}
	g := &Received{store: s, file: f}
	if err = s.ingest(ctx, g, r, progress); err == nil {
		for i := range g.disks {
			if err = s.measure(ctx, g, &g.disks[i]); err != nil {
				break
			}
		}
	}
	if err != nil {
		g.Close()
		return nil, s.wrapNoSpace(err)
	}
	return g, nil
}

// Close deletes the file.
func (g *Received) Close() { discard(g.file) }

// Disks returns the virtual sizes of the file's disks, in bytes.
func (g *Received) Disks() []int64 {
	sizes := make([]int64, len(g.disks))
	for i, d := range g.disks {
		sizes[i] = d.virtual
	}
	return sizes
}

// raw returns the received file's single disk as a raw file, together with the disk's size.
func (g *Received) raw(ctx context.Context, progress func(Progress)) (*os.File, int64, error) {
	d := g.disks[0]
	if g.Format == Raw {
		return g.file, d.virtual, nil
	}
	raw, err := g.store.temp()
	if err != nil {
		return nil, 0, err
	}
	err = g.store.convertTo(ctx, g, d, "raw", outputFile(raw), progress)
	if err == nil {
		err = hasSize(raw, d.virtual)
	}
	if err != nil {
		discard(raw)
		return nil, 0, err
	}
	return raw, d.virtual, nil
}

func hasSize(f *os.File, size int64) error {
	st, err := f.Stat()
	if err != nil {
		return fmt.Errorf("convert image: %w", err)
	}
	if st.Size() != size {
		return fmt.Errorf("convert image: output has %d bytes, expected %d", st.Size(), size)
	}
	return nil
}

// ingest copies the file to local storage and detects its format and disks.
func (s *Store) ingest(ctx context.Context, g *Received, r Request, progress func(Progress)) error {
	in, err := s.openInput(ctx, r, progress)
	if err != nil {
		return err
	}
	defer in.close()
	size, err := s.copyIn(ctx, g, in.source, r.Format)
	if err != nil {
		if errors.Is(err, ErrNotImage) || errors.Is(err, ErrNoSpace) {
			return err
		}
		return fmt.Errorf("%s image: %w", in.phase, err)
	}
	if err := in.check(r.SHA256); err != nil {
		return err
	}
	if g.Format == OVA && r.Format == "" && holdsAppImage(g.file, size) {
		g.Format, g.digest = App, in.digest()
		return nil
	}
	if g.trusted = r.Format == Raw || g.Format == Stream; g.trusted {
		g.Format = Raw
	}
	if g.Format == QCOW2 || g.trusted {
		whole, err := padToSector(g.file, size)
		if err != nil {
			return err
		}
		if g.trusted { // Use the padded size only for a raw image: the truncation check of a qcow2 file needs its unpadded length.
			size = whole
		}
	}
	g.disks = []disk{{format: g.Format, section: section{0, size}}}
	if g.Format != OVA {
		return nil
	}
	if lone, err := holdsOneFile(g.file, size); err != nil {
		return err
	} else if lone {
		return s.extractOnlyFile(ctx, g, size)
	}
	held, err := readOVA(ctx, g.file, size)
	if err != nil {
		return err
	}
	g.disks, g.Hints, g.MACs = held.disks, held.hints, held.macs
	g.Model, g.Notes, g.UUID = held.model, held.notes, held.uuid
	return nil
}

// incoming is a file being received.
type incoming struct {
	*source
	phase string // as in Progress
	total int64  // bytes; 0 if unknown
	sum   hash.Hash
	// published is nil unless the request has a ChecksumsURL.
	published *publishedSum
	close     func()
}

// openInput opens the input of an import and checks that there is enough free space.
func (s *Store) openInput(ctx context.Context, r Request, progress func(Progress)) (*incoming, error) {
	in := &incoming{phase: "receiving", total: r.Size, sum: sha256.New(), close: func() {}}
	from, sums := r.Data, io.Writer(in.sum)
	if r.ChecksumsURL != "" {
		published, err := s.fetchChecksum(ctx, r)
		if err != nil {
			return nil, err
		}
		in.published, sums = published, io.MultiWriter(in.sum, published)
	}
	if r.URL != "" {
		// The mirrors of some distributions use plain http.
		body, n, err := s.download(ctx, r.URL, r.SHA256 != "" || in.published != nil)
		if err != nil {
			return nil, err
		}
		from, in.phase, in.total, in.close = body, "downloading", n, func() { _ = body.Close() }
	}
	if err := s.checkFreeSpace(in.total); err != nil {
		in.close()
		return nil, err
	}
	in.source = &source{r: io.TeeReader(from, sums), read: func(done int64) { progress(Progress{in.phase, done, in.total}) }}
	return in, nil
}

func (in *incoming) digest() string { return fmt.Sprintf("sha256:%x", in.sum.Sum(nil)) }

// check verifies that the received data has the announced size. It also verifies that the data's
// SHA-256 digest equals the want argument, unless that argument is empty.
func (in *incoming) check(want string) error {
	if in.total > 0 && in.n != in.total {
		return notImagef("image is truncated: received %d of %d bytes", in.n, in.total)
	}
	if got := hex.EncodeToString(in.sum.Sum(nil)); want != "" && !strings.EqualFold(got, want) {
		return fmt.Errorf("image %w: SHA-256 is %s, expected %s", ErrChecksum, got, strings.ToLower(want))
	}
	if p := in.published; p != nil && !bytes.Equal(p.Sum(nil), p.want) {
		return fmt.Errorf("image %w: it differs from the published checksum: try again, because a mirror may be out of date", ErrChecksum)
	}
	return nil
}

// copyIn writes the input to g's file, decompressing it if necessary.
func (s *Store) copyIn(ctx context.Context, g *Received, src *source, want Format) (int64, error) {
	buffered := bufio.NewReaderSize(src, peekSize)
	head, err := peek(buffered)
	if err != nil {
		return 0, err
	}
	limit := int64(MaxSize)
	content := buffered
	u, err := openDecompressor(head, buffered, src)
	if err != nil {
		return 0, err
	}
	if u != nil {
		defer u.close()
		if limit, err = s.maxDecompressedSize(); err != nil {
			return 0, err
		}
		content = bufio.NewReaderSize(u, peekSize)
		if head, err = peek(content); err != nil {
			return 0, err
		}
	}
	if g.Format, err = detectFormat(head, want); err != nil {
		return 0, err
	}
	if g.Format == QCOW2 {
		// Reject a bad header before copying the rest.
		if _, err := parseQCOW2(head); err != nil {
			return 0, err
		}
	}
	if g.Format == Stream {
		return s.copyStream(ctx, g.file, content)
	}
	out := &sparseWriter{f: g.file}
	n, err := copyWith(ctx, s.limitToFreeSpace(out), content, limit)
	if err == nil && u != nil {
		err = u.checkNoTrailingData(buffered)
	}
	if err != nil {
		return 0, err
	}
	return n, out.finish()
}

// padToSector extends a file to a sector boundary, as QEMU does when reading it, and returns the
// new size. A qcow2 file can end at any offset, for example after a snapshot table.
func padToSector(f *os.File, size int64) (int64, error) {
	whole := wholeSectors(size)
	if whole == size {
		return size, nil
	}
	if err := f.Truncate(whole); err != nil {
		return 0, fmt.Errorf("pad image: %w", err)
	}
	return whole, nil
}

func wholeSectors(size int64) int64 { return (size + sector - 1) / sector * sector }

func peek(r *bufio.Reader) ([]byte, error) {
	head, err := r.Peek(peekSize)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return head, nil
}

// maxDecompressedSize returns the size limit for decompressed data: the file system's capacity,
// capped at MaxSize.
func (s *Store) maxDecompressedSize() (int64, error) {
	_, total, err := s.free(s.dir)
	return int64(min(total, MaxSize)), err
}

func copyWith(ctx context.Context, w io.Writer, r io.Reader, limit int64) (int64, error) {
	buf := make([]byte, chunkSize)
	done := int64(0)
	for {
		if err := ctx.Err(); err != nil {
			return done, err
		}
		n, err := r.Read(buf)
		if n > 0 {
			if done += int64(n); done > limit {
				return done, fmt.Errorf("%w: image exceeds the disk capacity of %s", ErrNoSpace, humanize.IBytes(uint64(limit)))
			}
			if _, werr := w.Write(buf[:n]); werr != nil {
				return done, werr
			}
		}
		if errors.Is(err, io.EOF) {
			return done, nil
		}
		if err != nil {
			return done, err
		}
	}
}

// checkFreeSpace returns ErrNoSpace if fewer than need bytes are free.
func (s *Store) checkFreeSpace(need int64) error {
	free, _, err := s.free(s.dir)
	if err != nil {
		return err
	}
	if need > 0 && uint64(need) > free {
		return fmt.Errorf("%w: need %s, but only %s is free in %s", ErrNoSpace, humanize.IBytes(uint64(need)), humanize.IBytes(free), s.dir)
	}
	return nil
}

// checkCapacity returns ErrNoSpace if a disk's virtual size exceeds the file system's total
// capacity.
func (s *Store) checkCapacity(virtual int64) error {
	_, total, err := s.free(s.dir)
	if err != nil {
		return err
	}
	if uint64(virtual) > total {
		return fmt.Errorf("%w: virtual disk size is %s, but the file system of %s holds only %s",
			ErrNoSpace, humanize.IBytes(uint64(virtual)), s.dir, humanize.IBytes(total))
	}
	return nil
}

// download opens a URL. Plain HTTP can be tampered with in transit, so it is allowed only with a
// checksum.
func (s *Store) download(ctx context.Context, address string, checked bool) (io.ReadCloser, int64, error) {
	allowed := func(u *url.URL) bool { return u.Scheme == "https" || u.Scheme == "http" && checked }
	u, err := url.Parse(address)
	address = fetch.Redact(address) // from here on it is used in messages only
	switch {
	case err == nil && u.Scheme == "http" && u.Host != "" && !checked:
		return nil, 0, notImagef("%q is not https, so the image could be modified in transit: pass --sha256 or use an https URL", address)
	case err != nil || u.Host == "" || !allowed(u):
		return nil, 0, notImagef("%q is not an https URL", address)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return nil, 0, notImagef("%q is not an https URL", address)
	}
	client := *s.http
	client.CheckRedirect = func(req *http.Request, via []*http.Request) error {
		if !allowed(req.URL) {
			return fmt.Errorf("%s redirects to %s, which is not https", address, fetch.Redact(req.URL.String()))
		}
		if len(via) >= 10 {
			return fmt.Errorf("%s redirects more than 10 times", address)
		}
		return nil
	}
	res, err := client.Do(req)
	if err != nil {
		if failed, ok := errors.AsType[*url.Error](err); ok {
			failed.URL = fetch.Redact(failed.URL)
		}
		return nil, 0, fmt.Errorf("download image: %w", err)
	}
	if res.StatusCode != http.StatusOK {
		_ = res.Body.Close()
		return nil, 0, notImagef("download %s: server returned %s", address, res.Status)
	}
	// The length is unknown if the transport decompressed the body.
	return res.Body, max(res.ContentLength, 0), nil
}
