// Package s3 implements a backup backend in an S3 bucket, with Object Lock and read-only views of
// earlier object versions.
package s3

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/retry"
	"github.com/argon-cluster/argon/internal/host/httplimit"
)

// Config describes a location in a bucket.
type Config struct {
	Endpoint *url.URL
	// Region is looked up if it is empty.
	Region string
	Bucket string
	// Prefix is empty or ends with a slash.
	Prefix string
	// Roots verifies the server. If nil, the system roots are used.
	Roots *x509.CertPool
	// Credentials is ACCESS_KEY:SECRET_KEY, or lines that set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
	Credentials string
	// ObjectLock requires a bucket with Object Lock.
	ObjectLock bool
	// AsOf, if not zero, selects a read-only view of a versioned bucket.
	AsOf time.Time
}

type bucket struct {
	client       *minio.Core
	transport    *http.Transport
	name, prefix string
	// unconditional is set once the server has rejected If-None-Match.
	unconditional atomic.Bool
}

// Open checks that the bucket exists and has the required features. Unless AsOf is set, the backend is a
// backend.Locker.
func Open(ctx context.Context, c Config) (backend.Backend, error) {
	keys, err := parseCredentials(c.Credentials)
	if err != nil {
		return nil, err
	}
	b := &bucket{name: c.Bucket, prefix: c.Prefix, transport: &http.Transport{
		MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes,
		Proxy:                  http.ProxyFromEnvironment, DialContext: retry.Dial, TLSClientConfig: &tls.Config{RootCAs: c.Roots},
		TLSHandshakeTimeout: 20 * time.Second, IdleConnTimeout: 15 * time.Second, MaxIdleConnsPerHost: 64, DisableCompression: true,
	}}
	b.client, err = minio.NewCore(c.Endpoint.Host, &minio.Options{
		Creds: keys, Secure: c.Endpoint.Scheme == "https", Region: c.Region, Transport: boundedTransport{b.transport},
		MaxRetries: 1, // One attempt: package retry decides which requests are safe to repeat.
	})
	if err == nil {
		err = b.check(ctx, c)
	}
	switch {
	case err != nil:
		_ = b.Close()
		return nil, err
	case !c.AsOf.IsZero():
		return view{b, c.AsOf}, nil
	}
	return b, nil
}

// boundedTransport limits the size of responses, because the client decodes XML without a limit.
type boundedTransport struct{ http.RoundTripper }

func (t boundedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	const maxXMLSize = 16 << 20
	resp, err := t.RoundTripper.RoundTrip(req)
	// Only downloads have no query, or select a version. They have their own limit.
	if err == nil && req.URL.RawQuery != "" && !req.URL.Query().Has("versionId") {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxXMLSize)
	}
	return resp, err
}

func (b *bucket) check(ctx context.Context, c Config) error {
	// Unlike HeadBucket, a listing works with credentials for one prefix, and its errors have a cause.
	if err := b.List(ctx, backend.TempDir, func(backend.Object) error { return nil }); err != nil {
		return err
	}
	if c.ObjectLock {
		status, _, _, _, err := b.client.GetObjectLockConfig(ctx, b.name)
		if err != nil && minio.ToErrorResponse(err).StatusCode != http.StatusNotFound {
			return describe("get the Object Lock configuration of", b.name, err)
		}
		if status != "Enabled" {
			return fmt.Errorf("bucket %s does not have Object Lock enabled", b.name)
		}
	}
	if !c.AsOf.IsZero() {
		versioning, err := b.client.GetBucketVersioning(ctx, b.name)
		if err == nil && versioning.Status == "" {
			return fmt.Errorf("bucket %s does not have versioning enabled, which as_of requires", b.name)
		}
		return describe("get the versioning state of", b.name, err)
	}
	return nil
}

// describe converts the error of a request, which may be nil, to an error of package backend.
func describe(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	response := minio.ToErrorResponse(err)
	switch code, status := response.Code, response.StatusCode; {
	case code == minio.NoSuchKey, code == minio.NoSuchVersion:
		err = fs.ErrNotExist
	case status == http.StatusInsufficientStorage, strings.Contains(code, "QuotaExceeded"):
		err = fmt.Errorf("%w (%.64q)", backend.ErrFull, code)
	case status == http.StatusForbidden, status == http.StatusUnauthorized:
		err = fmt.Errorf("%w (%.64q)", fs.ErrPermission, code) // The message may quote the access key.
	case status == http.StatusTooManyRequests, code == "SlowDown":
		err = retry.ErrThrottled
	case status == http.StatusRequestTimeout, status == http.StatusConflict, code == "RequestTimeout",
		code == "IncompleteBody", code == "BadDigest":
	case status >= 300 && status < 500, status == http.StatusNotImplemented:
		err = retry.Permanent(err)
	}
	return fmt.Errorf("%s %s: %w", verb, name, err)
}

func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	_, err := b.put(ctx, name, data, minio.PutObjectOptions{})
	return err
}

// put uploads an object. It does not replace an existing one if the server has conditional writes.
func (b *bucket) put(ctx context.Context, name string, data []byte, options minio.PutObjectOptions) (exists bool, err error) {
	request, conditional := options, !b.unconditional.Load()
	if conditional {
		request.SetMatchETagExcept("*")
	}
	// Object Lock requires Content-MD5. The signature covers that header, so a second hash is redundant.
	sum := md5.Sum(data)
	request.DisableContentSha256 = true
	_, err = b.client.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(data), int64(len(data)),
		base64.StdEncoding.EncodeToString(sum[:]), "", request)
	switch status := minio.ToErrorResponse(err).StatusCode; {
	case status == http.StatusPreconditionFailed:
		return true, nil
	case status == http.StatusNotImplemented && conditional:
		b.unconditional.Store(true)
		return b.put(ctx, name, data, options)
	}
	return false, describe("write", name, err)
}

func (b *bucket) PutLocked(ctx context.Context, name string, data []byte, until time.Time) error {
	exists, err := b.put(ctx, name, data, minio.PutObjectOptions{Mode: minio.Compliance, RetainUntilDate: until.UTC()})
	if exists {
		return b.ExtendLock(ctx, name, until)
	}
	return err
}

func (b *bucket) ExtendLock(ctx context.Context, name string, until time.Time) error {
	if b.locked(ctx, name, until) {
		return nil
	}
	err := b.client.PutObjectRetention(ctx, b.name, b.prefix+name, minio.PutObjectRetentionOptions{
		Mode: new(minio.Compliance), RetainUntilDate: new(until.UTC()),
	})
	if err != nil && b.locked(ctx, name, until) { // Another backup has just set a later date.
		return nil
	}
	return describe("extend the lock of", name, err)
}

// locked reports whether an object is known to be protected until the given time.
func (b *bucket) locked(ctx context.Context, name string, until time.Time) bool {
	mode, end, err := b.client.GetObjectRetention(ctx, b.name, b.prefix+name, "")
	return err == nil && mode != nil && *mode == minio.Compliance && end != nil && !end.Before(until)
}

func (b *bucket) Get(ctx context.Context, name string, limit int, buf []byte) ([]byte, error) {
	return b.get(ctx, name, "", limit, buf)
}

func (b *bucket) get(ctx context.Context, name, version string, limit int, buf []byte) ([]byte, error) {
	body, info, _, err := b.client.GetObject(ctx, b.name, b.prefix+name, minio.GetObjectOptions{VersionID: version})
	if err != nil {
		return nil, describe("read", name, err)
	}
	defer body.Close()
	switch {
	case info.Size > int64(limit):
		err = backend.ErrTooLarge
	case info.Size >= 0:
		buf = slices.Grow(buf[:0], int(info.Size))[:info.Size]
		_, err = io.ReadFull(body, buf)
	default: // A proxy has removed Content-Length.
		if buf, err = io.ReadAll(io.LimitReader(body, int64(limit)+1)); len(buf) > limit {
			err = backend.ErrTooLarge
		}
	}
	return buf, describe("read", name, err)
}

func (b *bucket) Stat(ctx context.Context, name string) (backend.Object, error) {
	info, err := b.client.StatObject(ctx, b.name, b.prefix+name, minio.StatObjectOptions{})
	return backend.Object{Name: name, Size: info.Size, Modified: info.LastModified}, describe("stat", name, err)
}

func (b *bucket) List(ctx context.Context, dir string, found func(backend.Object) error) error {
	return b.list(ctx, dir+"/", false, func(v version) error { return found(v.Object) })
}

// list reports the objects whose names have a prefix, or all their versions.
func (b *bucket) list(ctx context.Context, prefix string, versions bool, found func(version) error) error {
	options := minio.ListObjectsOptions{Prefix: b.prefix + prefix, Recursive: true, WithVersions: versions, FetchOwner: new(false)}
	for info := range b.client.ListObjectsIter(ctx, b.name, options) {
		if info.Err != nil {
			return describe("list bucket", b.name, info.Err)
		}
		name := strings.TrimPrefix(info.Key, b.prefix)
		if !strings.HasPrefix(info.Key, options.Prefix) || backend.IsForeign(name) {
			continue
		}
		err := found(version{
			backend.Object{Name: name, Size: info.Size, Modified: info.LastModified}, info.VersionID, info.IsDeleteMarker,
		})
		if err != nil {
			return err
		}
	}
	return ctx.Err() // The iterator ends without an error when ctx is done.
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	err := describe("delete", name, b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (b *bucket) Close() error {
	b.transport.CloseIdleConnections()
	return nil
}
