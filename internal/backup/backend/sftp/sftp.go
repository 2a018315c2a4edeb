// Package sftp implements a backup backend on an SFTP server.
package sftp

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/filetree"
	"github.com/argon-cluster/argon/internal/backup/backend/retry"
)

const loginTimeout = 20 * time.Second

// Config describes a directory on an SFTP server.
type Config struct {
	// Address is HOST:PORT.
	Address    string
	User, Path string
	// HostKey is the SHA256 fingerprint of any of the server's host keys.
	HostKey string
	// Credentials is a private key or a password.
	Credentials string
}

// Open connects to the server. The backend reconnects after the connection has failed.
func Open(ctx context.Context, config Config) (backend.Backend, error) {
	auth, err := authMethods(config.Credentials)
	if err != nil {
		return nil, err
	}
	return filetree.Open(ctx, &connector{config: config, auth: auth, algorithms: []string{
		ssh.KeyAlgoED25519, ssh.KeyAlgoECDSA256, ssh.KeyAlgoECDSA384, ssh.KeyAlgoECDSA521, ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256,
	}})
}

func authMethods(credentials string) ([]ssh.AuthMethod, error) {
	password := strings.TrimRight(credentials, "\r\n")
	if password == "" {
		return nil, errors.New("missing credentials (want a private key or a password)")
	}
	// A malformed key must not be sent to the server as a password.
	if strings.Contains(password, "PRIVATE KEY") || strings.Contains(password, "\n") {
		key, err := ssh.ParsePrivateKey([]byte(strings.TrimSpace(credentials)))
		if err != nil {
			return nil, errors.New("invalid private key (want OpenSSH or PEM format, without a passphrase)")
		}
		return []ssh.AuthMethod{ssh.PublicKeys(key)}, nil
	}
	answer := func(_, _ string, questions []string, _ []bool) ([]string, error) {
		return slices.Repeat([]string{password}, len(questions)), nil
	}
	return []ssh.AuthMethod{ssh.Password(password), ssh.KeyboardInteractive(answer)}, nil
}

// connector shares one connection between all requests.
type connector struct {
	config   Config
	auth     []ssh.AuthMethod
	watchers sync.WaitGroup

	mu sync.Mutex
	// algorithms lists the host key algorithms that may match the fingerprint.
	algorithms []string
	current    *session
	// failure is the error of the last login, which ended at failedAt.
	failure  error
	failedAt time.Time
	closed   bool
}

func (c *connector) With(ctx context.Context, request func(filetree.FS) error) error {
	s, err := c.session(ctx)
	if err != nil {
		return err
	}
	// SFTP cannot cancel a request, so only closing the connection ends one that hangs.
	defer time.AfterFunc(retry.Timeout, s.close).Stop()
	return request(s)
}

func (c *connector) session(ctx context.Context) (*session, error) {
	arrived := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return nil, fs.ErrClosed
	case c.current != nil:
		return c.current, nil
	case c.failedAt.After(arrived): // The requests that waited for a login share its failure.
		return nil, c.failure
	}
	s, err := c.connect(ctx)
	if err != nil {
		if ctx.Err() == nil {
			c.failure, c.failedAt = err, time.Now()
		}
		return nil, err
	}
	c.current = s
	c.watchers.Go(func() {
		_ = s.lister.Wait()
		s.close()
	})
	c.watchers.Go(func() {
		_ = s.client.Wait()
		s.close()
		c.mu.Lock()
		defer c.mu.Unlock()
		c.current = nil
	})
	return s, nil
}

// connect logs in. A server presents one host key in each handshake, so connect asks for each type of
// key until the fingerprint matches.
func (c *connector) connect(ctx context.Context) (*session, error) {
	var offered []string
	for algorithms := slices.Clone(c.algorithms); len(algorithms) > 0; {
		s, err := c.login(ctx, algorithms)
		if err == nil {
			c.algorithms = algorithms
			return s, nil
		}
		wrong, ok := errors.AsType[wrongKeyError](err)
		if !ok && (len(offered) == 0 || !errors.As(err, new(*ssh.AlgorithmNegotiationError))) {
			return nil, err
		}
		if !ok {
			break
		}
		offered = append(offered, wrong.Error())
		if c.config.HostKey == "" {
			return nil, fmt.Errorf("missing host key fingerprint: the server presents %v", wrong)
		}
		i := slices.Index(algorithms, wrong.key.Type())
		if i < 0 { // RSA, which comes last.
			break
		}
		algorithms = algorithms[i+1:]
	}
	return nil, retry.Permanent(fmt.Errorf("host key mismatch: want %s, but the server presents %s",
		c.config.HostKey, strings.Join(offered, ", ")))
}

type wrongKeyError struct{ key ssh.PublicKey }

func (e wrongKeyError) Error() string {
	return fmt.Sprintf("%s (%s)", ssh.FingerprintSHA256(e.key), e.key.Type())
}

func (c *connector) checkHostKey(_ string, _ net.Addr, key ssh.PublicKey) error {
	if ssh.FingerprintSHA256(key) != c.config.HostKey {
		return wrongKeyError{key}
	}
	return nil
}

func (c *connector) login(ctx context.Context, algorithms []string) (*session, error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	conn, err := retry.Dial(ctx, "tcp", c.config.Address)
	if err != nil {
		return nil, err
	}
	s := &session{conn: conn, root: c.config.Path}
	defer context.AfterFunc(ctx, s.close)()
	transport, channels, requests, err := ssh.NewClientConn(conn, c.config.Address, &ssh.ClientConfig{
		User: c.config.User, Auth: c.auth, HostKeyCallback: c.checkHostKey, HostKeyAlgorithms: algorithms,
	})
	if err == nil {
		err = s.start(ssh.NewClient(transport, channels, requests))
	}
	switch {
	case err == nil:
		return s, nil
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case strings.Contains(err.Error(), "unable to authenticate"): // Package ssh has no type for this error.
		err = fs.ErrPermission
	}
	s.close()
	return nil, fmt.Errorf("log in to %s as %s: %w", c.config.Address, c.config.User, err)
}

func (c *connector) Close() error {
	defer c.watchers.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed = true; c.current != nil {
		c.current.close()
	}
	return nil
}
