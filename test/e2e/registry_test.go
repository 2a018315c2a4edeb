package e2e_test

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// seededImage returns a BusyBox image with the variable BUILD, and with files in the VOLUME /conf that
// belong to a user with a large ID.
func seededImage(t *testing.T, build string) v1.Image {
	t.Helper()
	cmd := exec.Command("sh", "-ec", `umask 022; chmod 755 .; mkdir bin conf; cp "$(command -v busybox)" bin; ln -s busybox bin/sh
		echo shipped >conf/default; chmod 750 conf; chown -R 1000660000:7 conf; ln -s /conf link; tar -c .`)
	cmd.Dir = t.TempDir()
	files, err := cmd.Output()
	must(t, err)
	img, err := mutate.AppendLayers(empty.Image, static.NewLayer(files, types.DockerUncompressedLayer))
	must(t, err)
	img, err = mutate.Config(img, v1.Config{
		Cmd: []string{"sh", "-c", "trap exit TERM; sleep 1d & wait"}, Env: []string{"PATH=/bin", "BUILD=" + build},
		User: "1000660000:7", Volumes: map[string]struct{}{"/conf": {}},
	})
	must(t, err)
	return img
}

func saveSeededImage(t *testing.T, path, build string) {
	t.Helper()
	must(t, tarball.WriteToFile(path, name.MustParseReference("example.org/web:1"), seededImage(t, build)))
}

// imageCluster is a cluster of one server, with a working directory for commands.
type imageCluster struct {
	*harness.Cluster
	dir string
}

func startImageCluster(t *testing.T) imageCluster {
	t.Helper()
	harness.NeedRoot(t)
	return imageCluster{harness.Up(t, devcluster.Options{Servers: 1, Netns: true}), t.TempDir()}
}

// check runs a command, and matches its output and exit status against a regular expression.
func (c imageCluster) check(succeeds bool, pattern string, args ...string) {
	c.T.Helper()
	cmd := c.S(1).Command(c.T.Context(), args...)
	cmd.Dir, cmd.Env, cmd.Stdin = c.dir, append(cmd.Env, "DOCKER_CONFIG="+c.dir), strings.NewReader("wrong")
	out, err := cmd.CombinedOutput()
	if (err == nil) != succeeds || !regexp.MustCompile(pattern).Match(out) || bytes.Contains(out, []byte(registryPassword)) {
		c.T.Errorf("argon %v: error %v, want %q and no password in:\n%s", args, err, pattern, out)
	}
}

func (c imageCluster) prints(line, pattern string) {
	c.T.Helper()
	c.check(true, pattern, strings.Fields(line)...)
}

func (c imageCluster) refuses(line, pattern string) {
	c.T.Helper()
	c.check(false, pattern, strings.Fields(line)...)
}

func (c imageCluster) inWeb(script, pattern string) {
	c.T.Helper()
	c.check(true, pattern, "app", "exec", "web", "--", "sh", "-ec", script)
}

func (c imageCluster) write(file, format string, args ...any) {
	c.T.Helper()
	must(c.T, os.WriteFile(filepath.Join(c.dir, file), fmt.Appendf(nil, format, args...), 0o600))
}

const registryPassword = "hunter2"

// startRegistry starts a registry with a self-signed certificate that requires a password.
func (c imageCluster) startRegistry() *httptest.Server {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	must(c.T, err)
	template := &x509.Certificate{IPAddresses: []net.IP{net.ParseIP(devcluster.LANAddress)}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	must(c.T, err)
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	return c.serveTLS(tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != registryPassword {
			w.Header().Set("WWW-Authenticate", "Basic")
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		images.ServeHTTP(w, r)
	})
}

// serveTLS starts an HTTPS server that the cluster's servers can reach.
func (c imageCluster) serveTLS(certificate tls.Certificate, handler http.HandlerFunc) *httptest.Server {
	server := &httptest.Server{TLS: &tls.Config{Certificates: []tls.Certificate{certificate}}}
	server.Config = &http.Server{ErrorLog: log.New(io.Discard, "", 0), Handler: handler}
	must(c.T, c.AtClients(func() (err error) {
		server.Listener, err = net.Listen("tcp", net.JoinHostPort(devcluster.LANAddress, "0"))
		return err
	}))
	server.StartTLS()
	server.Client().Transport.(*http.Transport).DialContext = c.DialContext
	c.T.Cleanup(server.Close)
	return server
}

// TestRegistry deploys successive builds of one tag from a private registry.
func TestRegistry(t *testing.T) {
	t.Parallel()
	c := startImageCluster(t)
	server := c.startRegistry()
	host := server.Listener.Addr().String()
	ref := host + "/web"
	push := func(build string) {
		tag, err := name.NewTag(ref)
		must(t, err)
		must(t, remote.Write(tag, seededImage(t, build), remote.WithTransport(server.Client().Transport), remote.WithAuth(&authn.Basic{Username: "ci", Password: registryPassword})))
	}
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	c.write("ca.pem", "%s", ca)
	c.write("config.json", `{"auths": {%q: {"username": "ci", "password": %q}}}`, host, registryPassword)
	c.write("web.yaml", "{kind: registry, name: %q, username: ci, password: %s, caPem: %q}\n---\n{kind: app, name: web, spec: {template: {container: {imageId: %q}}}}", host, registryPassword, ca, ref)

	push("first")
	c.refuses("image pull "+ref, "import-allow")
	c.prints("cluster set --import-allow "+host, "")
	c.refuses("image pull "+ref, "(?s)unknown authority.*argon help registry")
	c.prints("registry login --ca-file ca.pem "+host, "private CA")
	c.refuses("image pull "+ref, "requires a valid login")
	c.refuses("registry login --ca-file ca.pem -u ci --password-stdin "+host, "access denied")
	c.prints("registry login --ca-file ca.pem --from-docker "+host, " ci ")
	c.prints("project create other", "")
	c.refuses("--project other image pull "+ref, "unknown authority")
	c.refuses("app run web --pull never --image "+ref, "not in the cluster")
	c.prints("app run web --image "+ref, `VOLUME "/conf" is stored`)
	c.inWeb("echo kept >/conf/file", "")

	push("second")
	c.prints("apply -f web.yaml --pull missing", "nothing to change")
	c.prints("app update web --image "+ref, "web-latest-2 imported")
	c.inWeb("echo $BUILD", "second")
	push("third")
	c.refuses("diff -f web.yaml", "imageId")
	c.prints("apply -f web.yaml", "web-latest-3 imported")
	c.inWeb("echo $BUILD $(cat /conf/file)", "third kept")
	c.prints("apply -f web.yaml", "nothing to change")
	push("fourth")
	c.prints("app update web --pull always", "web-latest-4 imported")

	c.prints("registry logout "+host, "removed")
	push("fifth")
	c.prints("apply -f web.yaml", "(?s)registry .*: create")
	c.inWeb("echo $BUILD", "fifth")
	c.prints("get registry -o yaml", "username: ci")

	server.Close()
	c.prints("apply -f web.yaml", "(?s)may be out of date.*nothing to change")
	c.refuses("apply -f web.yaml --pull always", "connection refused")
	c.prints("image prune -o json", `^\[\]`)
	c.prints("app rollback web", "")
	c.inWeb("echo $BUILD", "fourth")
	c.prints("app rm web --force", "")
	c.prints("image prune", "web-latest-4")
}

// TestImageArchive runs apps from a `docker save` archive, and seeds their volumes.
func TestImageArchive(t *testing.T) {
	t.Parallel()
	c := startImageCluster(t)
	archive := filepath.Join(c.dir, "site", "web.tar")
	must(t, os.Mkdir(filepath.Dir(archive), 0o700))
	saveSeededImage(t, archive, "first")
	c.prints("image import saved site/web.tar", " app ")
	c.prints("image show saved", "(?si)example.org/web:1.*BUILD=first.*volumes.*/conf")
	c.refuses("volume import v site/web.tar", "container image, not a disk")
	c.refuses("app run web --image saved --volume a:/conf,subpath=../x", "invalid sub-path")

	const size = ",size=64MiB,replicas=1"
	c.prints("app run web --image example.org/web:1 --singleton --volume a:/link,subpath=x/y"+size+" --volume b:/bin:ro"+size+" --volume c:/new"+size, "")
	c.inWeb("id -u; stat -c %u:%g:%a /conf /new; ls -A /conf; ls -A /new; cat /conf/default; echo changed >/conf/default; grep ' /bin ' /proc/mounts",
		"^1000660000\n1000660000:7:750\n1000660000:7:755\ndefault\nshipped\n.* ext4 ro")
	c.prints("app update web --volume a:/whole,subpath= --volume c:/conf,nocopy", "")
	c.inWeb("ls -A /conf; cat /whole/x/y/default", "^changed\n")

	c.write("site/web.yaml", "{kind: app, name: web, spec: {template: {container: {imageId: ./web.tar}}}}")
	c.prints("apply -f site", "nothing to change")
	saveSeededImage(t, archive, "second")
	c.prints("apply -f site", "imported")
	c.inWeb("echo $BUILD", "second")
	c.prints("apply -f site", "nothing to change")
}

func TestMachineRunSeedsVolumes(t *testing.T) {
	t.Parallel()
	c := startImageCluster(t)
	s, archive := c.S(1), filepath.Join(c.dir, "web.tar")
	must(t, os.Symlink(harness.Kernel(t), filepath.Join(s.Dir, "kernel")))
	saveSeededImage(t, archive, "first")
	c.Argon(s, "image", "import", "saved", archive)
	c.Argon(s, "machine", "run", "web", "--image", "example.org/web:1", "--memory", "128MiB", "--publish", "8080:8080",
		"--volume", "a:/conf,subpath=x,size=1GiB", "--volume", "b:/bin:ro,size=1GiB",
		"--", "sh", "-c", "cat /conf/default /proc/self/mountinfo >/conf/index.html; busybox httpd -f -p 8080 -h /conf")
	var page string
	c.Eventually("the app responds", func() bool {
		page = c.Get("http://" + s.Address + ":8080/")
		return page != ""
	})
	if !regexp.MustCompile("(?s)^shipped.* /x /conf rw.* / /bin ro").MatchString(page) {
		t.Errorf("unexpected file content or mounts:\n%s", page)
	}
}
