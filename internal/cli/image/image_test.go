package image

import (
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

func TestURLPasswordsAreNotShown(t *testing.T) {
	sess := &session.Session{}
	for _, source := range []string{"https://u:secret@host", "http://u:secret@host/a", "ftp://u:secret@host/a", "https://u:secret/%@host/a"} {
		disk, app := &argonv1.ImportImageRequest_Header{}, &argonv1.ImportImageRequest_Header{}
		_, diskErr := Open(sess, source, disk)
		_, appErr := OpenApp(sess, source, app)
		_, volumeErr := transfer.OpenSource(sess, source)
		shown := fmt.Sprint(diskErr, appErr, volumeErr, disk.GetSource(), app.GetSource(), fetch.ImageName(source))
		if strings.Contains(shown, "secret") {
			t.Errorf("%s: %s", source, shown)
		}
	}
}
