// Package target validates the location of a backup target and opens its backend.
package target

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"path"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/s3utils"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/directory"
	"github.com/argon-cluster/argon/internal/backup/backend/retry"
	"github.com/argon-cluster/argon/internal/backup/backend/s3"
	"github.com/argon-cluster/argon/internal/backup/backend/sftp"
)

const (
	openTimeout = 20 * time.Second
	// maxObjectLock is the limit of Amazon S3.
	maxObjectLock = 100 * 365 * 24 * time.Hour
)

var (
	fingerprintPattern = regexp.MustCompile(`^SHA256:[A-Za-z0-9+/]{43}$`)
	regionPattern      = regexp.MustCompile(`^[\w.-]{0,64}$`)

	// errURL does not quote the URL, which may contain a password.
	errURL = errors.New("invalid url (want s3://BUCKET/PREFIX, sftp://USER@HOST[:PORT]/PATH or an absolute path)")
)

// Check validates the fields that describe the location, without I/O. It accepts a missing host key, so
// that Open can report the server's fingerprint.
func Check(spec *argonv1.BackupTargetSpec) error {
	_, err := parse(spec)
	return err
}

// IsDirectory reports whether the target is a directory on the servers.
func IsDirectory(spec *argonv1.BackupTargetSpec) bool { return path.IsAbs(spec.GetUrl()) }

// Open connects to a target in a single attempt, which ctx bounds. The backend reconnects and retries as
// needed, and its calls return as soon as their context is done.
func Open(ctx context.Context, spec *argonv1.BackupTargetSpec, credentials string) (backend.Backend, error) {
	open, err := parse(spec)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, openTimeout, fmt.Errorf("no response within %v", openTimeout))
	defer cancel()
	b, err := retry.Open(ctx, func(ctx context.Context) (backend.Backend, error) { return open(ctx, credentials) })
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", spec.GetUrl(), err)
	}
	return b, nil
}

type opener func(ctx context.Context, credentials string) (backend.Backend, error)

func parse(spec *argonv1.BackupTargetSpec) (opener, error) {
	if IsDirectory(spec) {
		return parseDirectory(spec)
	}
	u, ok := parseURL(spec.GetUrl())
	if !ok {
		return nil, errURL
	}
	if _, ok := u.User.Password(); ok {
		return nil, errors.New("the url must not contain a password; pass it as the credentials")
	}
	switch {
	case u.Scheme == "s3" && u.User == nil && u.Port() == "":
		return parseS3(spec, u)
	case u.Scheme == "sftp" && u.User.Username() != "" && u.Path != "":
		return parseSFTP(spec, u)
	}
	return nil, errURL
}

// parseURL accepts a URL with a host and a clean path, and without a query or a fragment.
func parseURL(text string) (_ *url.URL, ok bool) {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || strings.ContainsAny(text, "?#") {
		return nil, false
	}
	port, err := strconv.ParseUint(cmp.Or(u.Port(), "1"), 10, 16)
	dir := strings.Trim(u.Path, "/")
	return u, err == nil && port > 0 && (dir == "" || dir != "." && fs.ValidPath(dir))
}

// checkOptions rejects the options of other URL schemes.
func checkOptions(spec *argonv1.BackupTargetSpec, scheme string) error {
	for _, option := range []struct {
		name, scheme string
		set          bool
	}{
		{"endpoint", "s3", spec.GetEndpoint() != ""},
		{"region", "s3", spec.GetRegion() != ""},
		{"ca_pem", "s3", spec.GetCaPem() != ""},
		{"object_lock", "s3", spec.GetObjectLock().AsDuration() != 0},
		{"as_of", "s3", spec.GetAsOf() != ""},
		{"host_key", "sftp", spec.GetHostKey() != ""},
	} {
		if option.set && option.scheme != scheme {
			return fmt.Errorf("%s applies only to %s:// targets", option.name, option.scheme)
		}
	}
	return nil
}

func parseDirectory(spec *argonv1.BackupTargetSpec) (opener, error) {
	dir := strings.TrimSuffix(spec.GetUrl(), "/")
	if dir != path.Clean(dir) || dir == "/" || strings.ContainsRune(dir, 0) {
		return nil, fmt.Errorf(`invalid directory %q (want an absolute path below /, without "." or ".." elements)`, spec.GetUrl())
	}
	return func(ctx context.Context, credentials string) (backend.Backend, error) {
		if credentials != "" {
			return nil, errors.New("a directory takes no credentials")
		}
		return directory.Open(ctx, dir)
	}, checkOptions(spec, "")
}

func parseSFTP(spec *argonv1.BackupTargetSpec, u *url.URL) (opener, error) {
	if key := spec.GetHostKey(); key != "" && !fingerprintPattern.MatchString(key) {
		return nil, errors.New("invalid host_key (want a fingerprint that starts with SHA256:, as ssh-keygen -l prints it)")
	}
	return func(ctx context.Context, credentials string) (backend.Backend, error) {
		return sftp.Open(ctx, sftp.Config{
			Address: net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "22")), User: u.User.Username(), Path: u.Path,
			HostKey: spec.GetHostKey(), Credentials: credentials,
		})
	}, checkOptions(spec, u.Scheme)
}

func parseS3(spec *argonv1.BackupTargetSpec, u *url.URL) (_ opener, err error) {
	lock := spec.GetObjectLock().AsDuration()
	c := s3.Config{
		Bucket: u.Host, Prefix: strings.TrimLeft(path.Clean("/"+u.Path)+"/", "/"), Region: spec.GetRegion(),
		ObjectLock: lock > 0,
	}
	switch err := s3utils.CheckValidBucketName(c.Bucket); {
	case err != nil:
		return nil, fmt.Errorf("invalid bucket %q: %w", c.Bucket, err)
	case !regionPattern.MatchString(c.Region):
		return nil, fmt.Errorf("invalid region %q", c.Region)
	case lock != 0 && (lock < time.Second || lock > maxObjectLock):
		return nil, fmt.Errorf("invalid object_lock %v (want 1 second to 100 years)", lock)
	}
	if asOf := spec.GetAsOf(); asOf != "" {
		if c.AsOf, err = time.Parse(time.RFC3339, asOf); err != nil || c.AsOf.IsZero() {
			return nil, fmt.Errorf("invalid as_of %q (want an RFC 3339 time, such as 2026-01-31T12:00:00Z)", asOf)
		}
	}
	if c.Endpoint, c.Roots, err = parseEndpoint(spec); err != nil {
		return nil, err
	}
	return func(ctx context.Context, credentials string) (backend.Backend, error) {
		c.Credentials = credentials
		return s3.Open(ctx, c)
	}, checkOptions(spec, u.Scheme)
}

func parseEndpoint(spec *argonv1.BackupTargetSpec) (*url.URL, *x509.CertPool, error) {
	u, ok := parseURL(cmp.Or(spec.GetEndpoint(), "https://s3.amazonaws.com"))
	roots := x509.NewCertPool()
	switch {
	case !ok || u.Scheme != "https" && u.Scheme != "http" || u.User != nil || len(u.Path) > 1:
		return nil, nil, errors.New("invalid endpoint (want https://HOST[:PORT] or http://HOST[:PORT])")
	case spec.GetCaPem() == "":
		return u, nil, nil
	case u.Scheme != "https":
		return nil, nil, errors.New("ca_pem applies only to an https:// endpoint")
	case strings.Contains(spec.GetCaPem(), "PRIVATE KEY") || !roots.AppendCertsFromPEM([]byte(spec.GetCaPem())):
		return nil, nil, errors.New("invalid ca_pem (want only certificates in PEM format)")
	}
	return u, roots, nil
}
