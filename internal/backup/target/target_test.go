package target_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/target"
)

// checkCases maps a spec to a part of its error.
var checkCases = map[string]string{
	`url: "/mnt/backup/"`:                                 "",
	`url: "s3://bucket"`:                                  "",
	`url: "sftp://me@[::1]:2222/"`:                        "",
	`url: "s3://bucket/a/b/" object_lock {seconds: 1}`:    "",
	`url: "backup"`:                                       "invalid url",
	`url: "/"`:                                            "invalid directory",
	`url: "/mnt/../etc"`:                                  "invalid directory",
	`url: "ftp://me@host/a"`:                              "invalid url",
	`url: "sftp://host/a"`:                                "invalid url",
	`url: "sftp://me@host"`:                               "invalid url",
	`url: "sftp://me@host:65536/a"`:                       "invalid url",
	`url: "sftp://me:hunter2@host/a"`:                     "password",
	`url: "s3://me:hunter2/x@bucket"`:                     "invalid url",
	`url: "s3://bucket?key=hunter2"`:                      "invalid url",
	`url: "s3://bucket/a/../b"`:                           "invalid url",
	`url: "s3://b"`:                                       "invalid bucket",
	`url: "s3://bucket" endpoint: "host:9000"`:            "invalid endpoint",
	`url: "s3://bucket" endpoint: "http://h/bucket"`:      "invalid endpoint",
	`url: "s3://bucket" endpoint: "http://a:hunter2@h"`:   "invalid endpoint",
	`url: "s3://bucket" endpoint: "http://h" ca_pem: "x"`: "https",
	`url: "s3://bucket" ca_pem: "x"`:                      "invalid ca_pem",
	`url: "s3://bucket" region: "a/b"`:                    "invalid region",
	`url: "s3://bucket" as_of: "yesterday"`:               "invalid as_of",
	`url: "s3://bucket" object_lock {seconds: -1}`:        "invalid object_lock",
	`url: "s3://bucket" host_key: "x"`:                    "only to sftp",
	`url: "sftp://me@host/a" host_key: "MD5:00"`:          "invalid host_key",
	`url: "sftp://me@host/a" region: "x"`:                 "only to s3",
	`url: "/mnt" object_lock {seconds: 60}`:               "only to s3",
}

func TestCheck(t *testing.T) {
	for text, want := range checkCases {
		spec := &argonv1.BackupTargetSpec{}
		must(t, prototext.Unmarshal([]byte(text), spec))
		err := target.Check(spec)
		if (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2")) {
			t.Errorf("%s: got %v, want %q without the password", text, err, want)
		}
	}
}

func FuzzCheck(f *testing.F) {
	for text := range checkCases {
		f.Add([]byte(text))
	}
	f.Fuzz(func(_ *testing.T, text []byte) {
		if spec := (&argonv1.BackupTargetSpec{}); prototext.Unmarshal(text, spec) == nil {
			_ = target.Check(spec)
		}
	})
}
