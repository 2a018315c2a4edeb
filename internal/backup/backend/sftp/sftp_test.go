package sftp

import (
	"crypto/ed25519"
	"io/fs"
	"net"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/pkg/sftp"
	"golang.org/x/crypto/ssh"
)

// endlessDir is a directory whose listing never ends.
type endlessDir struct{ fs.FileInfo }

func (endlessDir) Name() string { return strings.Repeat("x", 100_000) }

func (d endlessDir) Filelist(*sftp.Request) (sftp.ListerAt, error) { return d, nil }

func (d endlessDir) ListAt(entries []fs.FileInfo, _ int64) (int, error) {
	entries[0] = d
	return 1, nil
}

// serveEndlessDir serves one connection.
func serveEndlessDir(listener net.Listener, config *ssh.ServerConfig) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	_, channels, _, err := ssh.NewServerConn(conn, config)
	if err != nil {
		return
	}
	dir, _ := os.Stat(".")
	var sessions sync.WaitGroup
	defer sessions.Wait()
	for offer := range channels {
		if channel, requests, err := offer.Accept(); err == nil {
			_ = (<-requests).Reply(true, nil)
			sessions.Go(func() { _ = sftp.NewRequestServer(channel, sftp.Handlers{FileList: endlessDir{dir}}).Serve() })
		}
	}
}

func TestPasswordLoginAndEndlessListing(t *testing.T) {
	key, _ := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	config := &ssh.ServerConfig{PasswordCallback: func(_ ssh.ConnMetadata, password []byte) (*ssh.Permissions, error) {
		if string(password) != "secret" {
			return nil, fs.ErrPermission
		}
		return nil, nil
	}}
	config.AddHostKey(key)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var server sync.WaitGroup
	server.Go(func() { serveEndlessDir(listener, config) })
	defer server.Wait()
	defer listener.Close()

	b, err := Open(t.Context(), Config{Address: listener.Addr().String(), Path: "/", HostKey: ssh.FingerprintSHA256(key.PublicKey()), Credentials: "secret\n"})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if err := b.List(t.Context(), "backups", nil); err == nil || !strings.Contains(err.Error(), "exceeds") {
		t.Errorf("List: %v", err)
	}
}
