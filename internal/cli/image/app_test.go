package image

import (
	"os"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func TestOpenAppPrefersLocalArchive(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, local := range map[string]bool{"bb2.tar": true, "bb2.tar.gz": true, "nginx": false} {
		if err := os.WriteFile(name, []byte("data"), 0o600); err != nil {
			t.Fatal(err)
		}
		header := &argonv1.ImportImageRequest_Header{}
		data, err := OpenApp(&session.Session{}, name, header)
		if err != nil {
			t.Fatal(err)
		}
		if data.Close(); (header.GetUrl() == "") != local {
			t.Errorf("%s: header = %v, want local = %v", name, header, local)
		}
	}
}
