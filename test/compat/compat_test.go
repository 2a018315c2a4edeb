// Package compat checks that this version reads the stored formats of every release. A format belongs here if it
// outlives the binary that wrote it: on a server's disks, in a backup or in an exported file.
//
// Each directory in testdata holds one archive per format, written by the release that it is named after. Fixtures are
// never edited, regenerated or removed: if a test fails, fix the reader. All keys in them are for these tests only.
//
// To add a release, copy the newest file in records, add the new kinds and fields to the copy, and run:
//
//	go test ./test/compat -write 0.2
package compat

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"flag"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
)

var newRelease = flag.String("write", "", "write the fixtures of this `release` to a new directory in testdata")

var formats = []struct {
	name        string
	write, read func(fixture)
}{
	{"catalog", writeCatalog, readCatalog},
	{"server", writeServer, readServer},
	{"disks", writeDisks, readDisks},
	{"replica", writeReplica, readReplica},
	{"local-volume", writeLocalVolume, readLocalVolume},
	{"stream", writeStreams, readStreams},
	{"repository", writeRepository, readRepository},
	{"checkpoint", writeCheckpoint, readCheckpoint},
	{"tpm", writeTPM, readTPM},
}

const (
	clusterID = "TEST-ONLY-CLUSTER"
	testKey   = "TEST-ONLY KEY, NOT A REAL SECRET"
)

var (
	created = time.Date(2020, 1, 2, 3, 4, 5, 0, time.UTC) // The certificates have long expired.
	discard = slog.New(slog.DiscardHandler)
)

// fixture is a test whose working directory is a temporary directory for the files of one format.
type fixture struct {
	*testing.T
	records []proto.Message // the release's catalog records
}

func TestFormats(t *testing.T) {
	if *newRelease != "" {
		writeRelease(t, *newRelease)
	}
	for _, release := range must(os.ReadDir("testdata")) {
		for _, format := range formats {
			run(t, release.Name(), format.name, func(f fixture, archive string) {
				unpack(must(os.ReadFile(archive)))
				format.read(f)
			})
		}
	}
}

func writeRelease(t *testing.T, release string) {
	if err := os.Mkdir(filepath.Join("testdata", release), 0o755); err != nil {
		t.Fatalf("fixtures are never overwritten: %v", err)
	}
	for _, format := range formats {
		run(t, release, format.name, func(f fixture, archive string) {
			format.write(f)
			check(os.WriteFile(archive, pack(), 0o644))
		})
	}
}

// run runs a subtest with the path of a format's archive. A panic in check or must fails only that subtest.
func run(t *testing.T, release, format string, test func(f fixture, archive string)) {
	t.Run(release+"/"+format, func(t *testing.T) {
		defer func() {
			if err := recover(); err != nil {
				t.Errorf("%v\n%s", err, debug.Stack())
			}
		}()
		f := fixture{t, parseRecords(release)}
		archive := must(filepath.Abs(filepath.Join("testdata", release, format+".tar.gz")))
		t.Chdir(t.TempDir()) // Relative paths keep this host's paths out of the fixtures.
		test(f, archive)
	})
}

// pack archives the working directory, without owners or times.
func pack() []byte {
	var archive bytes.Buffer
	compressed := must(gzip.NewWriterLevel(&archive, gzip.BestCompression))
	w := tar.NewWriter(compressed)
	check(filepath.WalkDir(".", func(name string, entry fs.DirEntry, err error) error {
		if check(err); entry.IsDir() {
			return w.WriteHeader(&tar.Header{Name: name, Mode: 0o700, Typeflag: tar.TypeDir})
		}
		data := must(os.ReadFile(name))
		check(w.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(data))}))
		_, err = w.Write(data)
		return err
	}))
	check(w.Close(), compressed.Close())
	return archive.Bytes()
}

// unpack extracts an archive to the working directory. Pages of zeros become holes.
func unpack(archive []byte) {
	r := tar.NewReader(must(gzip.NewReader(bytes.NewReader(archive))))
	for h, err := r.Next(); !errors.Is(err, io.EOF); h, err = r.Next() {
		if check(err); h.Typeflag == tar.TypeDir {
			check(os.MkdirAll(h.Name, 0o700))
			continue
		}
		file, off := must(os.Create(h.Name)), int64(0)
		for page := range slices.Chunk(must(io.ReadAll(r)), 4096) {
			if bytes.Count(page, []byte{0}) < len(page) {
				must(file.WriteAt(page, off))
			}
			off += int64(len(page))
		}
		check(file.Truncate(h.Size), file.Close())
	}
}

func (f fixture) equal(what string, got, want any) {
	f.Helper()
	m, isMessage := want.(proto.Message)
	if isMessage && !proto.Equal(got.(proto.Message), m) || !isMessage && !reflect.DeepEqual(got, want) {
		f.Errorf("%s = %+v, want %+v", what, got, want)
	}
}

func check(errs ...error) {
	if err := errors.Join(errs...); err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
