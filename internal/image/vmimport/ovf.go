package vmimport

import (
	"archive/tar"
	"fmt"
	"html"
	"io"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/vmimport/chain"
)

func isOVF(f *chain.File) bool { return strings.EqualFold(filepath.Ext(f.Path), ".ovf") }

// ovf bundles an OVF descriptor with its files. It rejects a file that the descriptor does not
// reference, because the server would ignore that file.
func (m *Machine) ovf(description *chain.File, files chain.Files) error {
	text := html.UnescapeString(string(description.At(0, maxDescription)))
	for _, f := range files {
		named := strings.Contains(text, f.Name()) || strings.Contains(text, url.PathEscape(f.Name()))
		if !named && !slices.Contains([]string{".ovf", ".mf", ".cert"}, strings.ToLower(filepath.Ext(f.Path))) {
			return fmt.Errorf("%s does not reference %s: omit the file, or import it with `argon volume import`",
				description.Name(), f.Name())
		}
	}
	m.Uploads = []Upload{asOVA(files)}
	return nil
}

// asOVA returns an Upload that sends an OVF descriptor and its files as one tar archive. Such an
// archive is an OVA.
func asOVA(files chain.Files) Upload {
	return Upload{Name: "the OVF and its files", Format: image.OVA, Write: func(w io.Writer) error {
		archive := tar.NewWriter(w)
		for _, f := range files {
			if err := archive.WriteHeader(&tar.Header{Name: f.Name(), Size: f.Size(), Mode: 0o600}); err != nil {
				return err
			}
			if _, err := io.Copy(archive, content(f)); err != nil {
				return err
			}
		}
		return archive.Close()
	}}
}
