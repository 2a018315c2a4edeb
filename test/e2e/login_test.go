package e2e_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// sshLogin is a guest user who logs in with an SSH key through a published port.
type sshLogin struct {
	c       *harness.Cluster
	user    string
	key     ssh.Signer
	address string
}

// newSSHLogin generates a key for user.
func newSSHLogin(c *harness.Cluster, user string) *sshLogin {
	c.T.Helper()
	_, secret, err := ed25519.GenerateKey(rand.Reader)
	must(c.T, err)
	key, err := ssh.NewSignerFromKey(secret)
	must(c.T, err)
	return &sshLogin{c: c, user: user, key: key}
}

// public returns the public key in authorized_keys format.
func (l *sshLogin) public() string {
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(l.key.PublicKey())))
}

// setAddress sets the server and the published port to connect to.
func (l *sshLogin) setAddress(s *devcluster.Server, port string) {
	l.address = net.JoinHostPort(s.Address, port)
}

// run runs a command and returns its output. It returns an error if the login or the command fails.
func (l *sshLogin) run(command string) (string, error) {
	nc, err := l.c.DialContext(l.c.T.Context(), "tcp", l.address)
	if err != nil {
		return "", err
	}
	defer nc.Close()
	if err := nc.SetDeadline(time.Now().Add(harness.Timeout)); err != nil {
		return "", err
	}
	conn, channels, requests, err := ssh.NewClientConn(nc, l.address, &ssh.ClientConfig{
		User: l.user, Auth: []ssh.AuthMethod{ssh.PublicKeys(l.key)}, HostKeyCallback: ssh.InsecureIgnoreHostKey(),
	})
	if err != nil {
		return "", err
	}
	client := ssh.NewClient(conn, channels, requests)
	defer client.Close()
	session, err := client.NewSession()
	if err != nil {
		return "", err
	}
	defer session.Close()
	out, err := session.CombinedOutput(command)
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", command, err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

// mustRun is like sshLogin.run, but fails the test on error.
func (l *sshLogin) mustRun(t *testing.T, command string) string {
	t.Helper()
	out, err := l.run(command)
	must(t, err)
	return out
}

// eventually retries the command until it prints the expected output (want). The timeout is longer
// than usual, because a first boot with emulated CPUs is slow.
func (l *sshLogin) eventually(t *testing.T, command, want string) {
	t.Helper()
	var out string
	var err error
	for deadline := time.Now().Add(3 * harness.Timeout); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		if out, err = l.run(command); err == nil && out == want {
			return
		}
	}
	t.Fatalf("%s: got %q, want %q (error %v)", command, out, want, err)
}
