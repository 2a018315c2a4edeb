package cli

import (
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/apply"
)

func TestURLPasswordsAreNotShown(t *testing.T) {
	a := &session{}
	for _, source := range []string{"https://u:secret@host", "http://u:secret@host/a", "ftp://u:secret@host/a", "https://u:secret/%@host/a"} {
		disk, app := &argonv1.ImportImageRequest_Header{}, &argonv1.ImportImageRequest_Header{}
		_, diskErr := a.openImage(source, disk)
		_, appErr := a.openApp(source, app)
		_, volumeErr := a.openSource(source)
		shown := fmt.Sprint(diskErr, appErr, volumeErr, disk.GetSource(), app.GetSource(), imageNameOf(source))
		if strings.Contains(shown, "secret") {
			t.Errorf("%s: %s", source, shown)
		}
	}
}

// A second apply must recognise an image whose stored source has no credentials.
func TestApplyFindsImageByRedactedURL(t *testing.T) {
	p := &present{names: map[string]string{"image https://xxxxx@host/a.img": "a"}}
	if got := p.nameOf(apply.Reference{Kind: "image", Name: "https://u:secret@host/a.img"}); got != "a" {
		t.Errorf("got %q", got)
	}
}
