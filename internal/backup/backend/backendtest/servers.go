package backendtest

import (
	"context"
	"crypto/rand"
	"encoding/pem"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Target is an empty location for a repository.
type Target struct {
	Spec        *argonv1.BackupTargetSpec
	Credentials string
	// Proxy is in front of the server.
	Proxy *Proxy
	// HostKeys holds the fingerprints of all keys of an SFTP server.
	HostKeys []string
}

// SFTP serves dir with OpenSSH until the test ends. The flags are those of sftp-server(8).
func SFTP(t testing.TB, dir string, flags ...string) Target {
	const sshd = "/usr/sbin/sshd"
	if _, err := os.Stat(sshd); err != nil {
		t.Skipf("OpenSSH is not installed (run make needs-test): %v", err)
	}
	me, err := user.Current()
	must(t, err)
	if me.Uid == "0" {
		must(t, os.MkdirAll("/run/sshd", 0o755)) // for privilege separation
	}
	userKey, _ := generateKey(t, "ed25519")
	private, err := os.ReadFile(userKey)
	must(t, err)
	target := Target{Credentials: string(private)}
	args := []string{
		"-i", "-q", "-f", os.DevNull, "-oStrictModes=no", "-oAuthenticationMethods=publickey",
		"-oAuthorizedKeysFile=" + userKey + ".pub", "-oSubsystem=sftp internal-sftp " + strings.Join(flags, " "),
	}
	for _, kind := range [][]string{{"ed25519"}, {"ecdsa"}, {"rsa", "-b", "1024"}} {
		file, fingerprint := generateKey(t, kind...)
		args, target.HostKeys = append(args, "-h", file), append(target.HostKeys, fingerprint)
	}
	target.Proxy = newProxy(t, serve(t, func(conn net.Conn) {
		socket, err := conn.(*net.TCPConn).File()
		if err != nil {
			t.Error(err)
			return
		}
		defer socket.Close()
		cmd := exec.Command(sshd, args...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = socket, socket, t.Output()
		_ = cmd.Run() // sshd exits with an error when the proxy disconnects.
	}))
	target.Spec = &argonv1.BackupTargetSpec{Url: "sftp://" + me.Username + "@" + target.Proxy.Address + dir, HostKey: target.HostKeys[0]}
	return target
}

func generateKey(t testing.TB, kind ...string) (file, fingerprint string) {
	file = filepath.Join(t.TempDir(), "key")
	out, err := exec.Command("ssh-keygen", append([]string{"-N", "", "-f", file, "-t"}, kind...)...).Output()
	must(t, err)
	_, hash, _ := strings.Cut(string(out), "SHA256:")
	return file, "SHA256:" + strings.Fields(hash)[0]
}

// The credentials of an S3 server.
const (
	adminKey, adminSecret = "admin", "admin-secret"
	// AppendOnlyCredentials have the actions of the policy in docs/how-to/backup-targets.md on SeaweedFS.
	AppendOnlyCredentials = "appender:appender-secret"
)

const appendOnlyPolicy = `{"Version": "2012-10-17", "Statement": [{"Effect": "Allow",
	"Action": ["s3:ListBucket", "s3:GetBucketLocation", "s3:GetObject", "s3:PutObject"],
	"Resource": ["arn:aws:s3:::*"]}]}`

// S3 is an S3 server that runs until the test ends.
type S3 struct {
	// Admin is a client with all permissions.
	Admin *minio.Client
	caPEM string
}

func newS3(t testing.TB, address, caPEM string, options minio.Options) S3 {
	options.Creds = credentials.NewStaticV4(adminKey, adminSecret, "")
	admin, err := minio.New(address, &options)
	must(t, err)
	return S3{admin, caPEM}
}

// FakeS3 starts an in-memory server with TLS. It has versioning, but neither access control nor Object Lock.
func FakeS3(t testing.TB) S3 {
	server := httptest.NewTLSServer(gofakes3.New(newestFirst{s3mem.New()}).Server())
	t.Cleanup(server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	return newS3(t, server.Listener.Addr().String(), string(ca), minio.Options{Secure: true, Transport: server.Client().Transport})
}

// newestFirst lists the versions of each object from the newest to the oldest, as S3 does. Package s3mem
// uses the opposite order.
type newestFirst struct{ *s3mem.Backend }

func (b newestFirst) ListBucketVersions(
	bucket string, prefix *gofakes3.Prefix, page *gofakes3.ListBucketVersionsPage,
) (*gofakes3.ListBucketVersionsResult, error) {
	result, err := b.Backend.ListBucketVersions(bucket, prefix, page)
	if err != nil {
		return nil, err
	}
	key := func(item gofakes3.VersionItem) string {
		if marker, ok := item.(*gofakes3.DeleteMarker); ok {
			return marker.Key
		}
		return item.(*gofakes3.Version).Key
	}
	slices.Reverse(result.Versions)
	slices.SortStableFunc(result.Versions, func(a, b gofakes3.VersionItem) int { return strings.Compare(key(a), key(b)) })
	return result, nil
}

// SeaweedFS starts the given weed binary.
func SeaweedFS(t testing.TB, binary string) S3 {
	dir := t.TempDir()
	key, secret, _ := strings.Cut(AppendOnlyCredentials, ":")
	must(t, os.WriteFile(filepath.Join(dir, "s3.json"), fmt.Appendf(nil, `{"identities": [
		{"name": "admin", "credentials": [{"accessKey": %q, "secretKey": %q}], "actions": ["Admin"]},
		{"name": "appender", "credentials": [{"accessKey": %q, "secretKey": %q}], "policyNames": ["append"]}],
		"policies": [{"name": "append", "content": %q}]}`, adminKey, adminSecret, key, secret, appendOnlyPolicy), 0o600))
	cmd := exec.CommandContext(t.Context(), binary, "-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
		"-master.telemetry=false", "-master.peers=none", "-volume.max=1000", "-volume.minFreeSpace=0", "-filer.localSocket=filer.sock",
		"-s3", "-s3.iam=false", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock")
	ports := freePorts(t, 8)
	for i, service := range []string{"s3", "master", "volume", "filer"} {
		cmd.Args = append(cmd.Args, fmt.Sprintf("-%s.port=%d", service, ports[2*i]), fmt.Sprintf("-%s.port.grpc=%d", service, ports[2*i+1]))
		t.Cleanup(func() { os.Remove(fmt.Sprintf("/tmp/seaweedfs-%s-grpc-%d.sock", service, ports[2*i+1])) })
	}
	var log strings.Builder
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = dir, &log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, cmd.Start())
	t.Cleanup(func() {
		if _ = cmd.Wait(); t.Failed() {
			t.Logf("end of the SeaweedFS log:\n%s", log.String()[max(0, log.Len()-2000):])
		}
	})
	s := newS3(t, fmt.Sprint("127.0.0.1:", ports[0]), "", minio.Options{})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for {
		if _, err := s.Admin.ListBuckets(ctx); err == nil {
			return s
		}
		must(t, backoff.Sleep(ctx, 100*time.Millisecond))
	}
}

func freePorts(t testing.TB, n int) (ports []int) {
	for range n {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		defer listener.Close()
		ports = append(ports, listener.Addr().(*net.TCPAddr).Port)
	}
	return ports
}

// Bucket creates a bucket, and returns its name and a target with the prefix "argon".
func (s S3) Bucket(t testing.TB, objectLock bool) (string, Target) {
	name, endpoint := strings.ToLower(rand.Text()), s.Admin.EndpointURL()
	must(t, s.Admin.MakeBucket(t.Context(), name, minio.MakeBucketOptions{ObjectLocking: objectLock}))
	proxy := newProxy(t, endpoint.Host)
	return name, Target{
		Spec: &argonv1.BackupTargetSpec{
			Url: "s3://" + name + "/argon", Endpoint: endpoint.Scheme + "://" + proxy.Address, CaPem: s.caPEM,
		},
		Credentials: adminKey + ":" + adminSecret, Proxy: proxy,
	}
}
