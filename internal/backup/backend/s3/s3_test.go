package s3

import (
	"errors"
	"io/fs"
	"testing"

	"github.com/minio/minio-go/v7"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/retry"
)

func FuzzParseCredentials(f *testing.F) {
	valid := map[string]bool{
		"id:a:b=\n": true,
		"export AWS_ACCESS_KEY_ID='id'\r\nAWS_SECRET_ACCESS_KEY=a:b=":     true,
		"[default]\naws_access_key_id = id\naws_secret_access_key = a:b=": true,
		"AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a\nAWS_REGION=b":     false,
		"AWS_SECRET_ACCESS_KEY=a:b=":                                      false,
		"id:":                                                             false,
		"":                                                                false,
	}
	for text := range valid {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		keys, err := parseCredentials(text)
		if want, known := valid[text]; known && want != (err == nil) {
			t.Fatalf("%q: %v", text, err)
		}
		if valid[text] {
			if got, _ := keys.GetWithContext(nil); got.AccessKeyID != "id" || got.SecretAccessKey != "a:b=" {
				t.Errorf("%q: got %+v", text, got)
			}
		}
	})
}

func TestDescribe(t *testing.T) {
	for response, want := range map[minio.ErrorResponse]error{
		{StatusCode: 403, Code: "QuotaExceeded"}:     backend.ErrFull,
		{StatusCode: 507, Code: "XMinioStorageFull"}: backend.ErrFull,
		{StatusCode: 403, Code: "AccessDenied"}:      fs.ErrPermission,
		{StatusCode: 503, Code: "SlowDown"}:          retry.ErrThrottled,
	} {
		if err := describe("write", "a", response); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", response.Code, err, want)
		}
	}
}
