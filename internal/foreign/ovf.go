package foreign

import (
	"archive/tar"
	"io"

	"github.com/argon-cluster/argon/internal/foreign/chain"
	"github.com/argon-cluster/argon/internal/image"
)

// asOVA is an OVF with its files as one archive, which is all that an OVA is.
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
