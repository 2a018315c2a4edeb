package history

import (
	"bufio"
	"compress/gzip"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/renameio/v2"
)

// save atomically replaces the file at path with a gzip-compressed gob stream of all series. If the
// store is empty, it removes the file.
func (s *Store) save(path string) error {
	s.mu.Lock()
	all := slices.Collect(maps.Values(s.series))
	s.mu.Unlock()
	if len(all) == 0 {
		return os.RemoveAll(path)
	}
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)))
	if err != nil {
		return err
	}
	defer func() { _ = f.Cleanup() }()
	buffered := bufio.NewWriter(f)
	compressed, _ := gzip.NewWriterLevel(buffered, gzip.BestSpeed) // The level is valid.
	encoder := gob.NewEncoder(compressed)
	var snapshot series
	for _, live := range all {
		s.mu.Lock()
		snapshot = *live // A slow disk must not block pushes.
		s.mu.Unlock()
		if err := encoder.Encode(&snapshot); err != nil {
			return err
		}
	}
	if err := errors.Join(compressed.Close(), buffered.Flush()); err != nil {
		return err
	}
	return f.CloseAtomicallyReplace()
}

// load replaces the store's contents with the file that save wrote. If the file is damaged, the
// store is unchanged.
func (s *Store) load(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	all, err := decode(f)
	if err != nil {
		return fmt.Errorf("decode %s: %w", path, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.series = all
	return nil
}

func decode(r io.Reader) (map[string]*series, error) {
	decompressed, err := gzip.NewReader(r)
	if err != nil {
		return nil, err
	}
	all, decoder := map[string]*series{}, gob.NewDecoder(decompressed)
	for {
		next := &series{}
		switch err := decoder.Decode(next); {
		case errors.Is(err, io.EOF):
			return all, nil
		case err != nil:
			return nil, err
		}
		all[next.ID] = next
	}
}
