package identity

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// identitySchema is the version of the server.json format that this binary writes. Newer versions
// are rejected.
const identitySchema = 1

// Server is the contents of server.json: the information that a server needs before it can reach
// etcd.
type Server struct {
	Schema      int    `json:"schema"`
	ClusterID   string `json:"cluster_id"`
	ClusterName string `json:"cluster_name"`
	ServerID    string `json:"server_id"`
	ServerName  string `json:"server_name"`
	Address     string `json:"address"`
	// DataAddress is the data address from the server's record, or empty.
	DataAddress string `json:"data_address,omitempty"`
	Ports       Ports  `json:"ports"`
	// Endpoints lists the last known etcd endpoints. The voters come first. They are followed by
	// other servers, which may have become voters since the list was saved.
	Endpoints []string `json:"endpoints"`
	// Servers lists the IDs, names and addresses of the servers that Endpoints is derived from.
	Servers []Endpoint `json:"servers,omitempty"`
}

// Dir is a server's data directory.
type Dir string

// Path returns the path of a file in the directory.
func (d Dir) Path(name string) string { return filepath.Join(string(d), name) }

// CAFile returns the path of the trusted CA certificates.
func (d Dir) CAFile() string { return d.Path("ca.pem") }

// CertFile returns the path of the server's certificate.
func (d Dir) CertFile() string { return d.Path("server.pem") }

// KeyFile returns the path of the server's private key.
func (d Dir) KeyFile() string      { return d.Path("server.key") }
func (d Dir) identityFile() string { return d.Path("server.json") }

// CatalogData returns the data directory of the catalog etcd.
func (d Dir) CatalogData() string { return d.Path("etcd") }
func (d Dir) unfinished() string  { return d.Path("unfinished") }

// Load reads the server's identity and credentials. It returns nil for both if the server is not
// part of a cluster.
func (d Dir) Load() (*Server, *pki.Credentials, error) {
	b, err := os.ReadFile(d.identityFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, d.checkUnconfigured()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("read server identity: %w", err)
	}
	id := &Server{}
	if err := json.Unmarshal(b, id); err != nil {
		return nil, nil, fmt.Errorf("%s is corrupt: %w", d.identityFile(), err)
	}
	if id.Schema != identitySchema {
		return nil, nil, fmt.Errorf("directory %s %w: it has layout version %d, but this binary supports %d: "+
			"install the version of argon that created it, or a newer one",
			d, ErrLayout, id.Schema, identitySchema)
	}
	creds, err := d.loadCredentials()
	if err != nil {
		return nil, nil, err
	}
	return id, creds, d.AddSuccessions(creds)
}

// checkUnconfigured returns an error if the directory has catalog data but no server identity. That
// data must not be overwritten, because it may be the only copy of the cluster's catalog.
func (d Dir) checkUnconfigured() error {
	if Exists(d.CatalogData()) && !Exists(d.unfinished()) {
		return fmt.Errorf("directory %s contains catalog data but no server.json: "+
			"restore that file, or choose another directory with --dir", d)
	}
	return nil
}

// Exists reports whether path exists. It does not follow a symbolic link.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func (d Dir) loadCredentials() (*pki.Credentials, error) {
	var files [3][]byte
	for i, name := range []string{d.CAFile(), d.CertFile(), d.KeyFile()} {
		b, err := os.ReadFile(name)
		if err != nil {
			return nil, fmt.Errorf("read server certificates: %w", err)
		}
		files[i] = b
	}
	creds, err := pki.NewCredentials(files[0], files[1], files[2])
	if err != nil {
		return nil, fmt.Errorf("directory %s: %w", d, err)
	}
	return creds, nil
}

// Begin prepares the directory for init or join, removing the leftovers of an earlier attempt.
func (d Dir) Begin() error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	if err := d.checkUnconfigured(); err != nil {
		return err
	}
	if err := d.Clear(); err != nil {
		return err
	}
	if err := renameio.WriteFile(d.unfinished(), nil, 0o600); err != nil {
		return fmt.Errorf("write to data directory: %w", err)
	}
	return nil
}

// Clear removes everything that init and join write.
func (d Dir) Clear() error {
	for _, path := range []string{
		d.identityFile(), d.CatalogData(), d.CAFile(), d.CertFile(), d.KeyFile(), d.Path(successionFile), d.unfinished(),
	} {
		if err := os.RemoveAll(path); err != nil {
			return fmt.Errorf("clear data directory: %w", err)
		}
	}
	return nil
}

// SaveCredentials writes the certificates and the key.
func (d Dir) SaveCredentials(caPEM, certPEM, keyPEM []byte) (*pki.Credentials, error) {
	creds, err := pki.NewCredentials(caPEM, certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	for _, f := range []struct {
		path string
		data []byte
		mode fs.FileMode
	}{{d.CAFile(), caPEM, 0o644}, {d.CertFile(), certPEM, 0o644}, {d.KeyFile(), keyPEM, 0o600}} {
		if err := renameio.WriteFile(f.path, f.data, f.mode); err != nil {
			return nil, fmt.Errorf("write server certificates: %w", err)
		}
	}
	return creds, nil
}

// SaveIdentity atomically writes server.json if its contents have changed. Once the file exists,
// the server is part of the cluster.
func (d Dir) SaveIdentity(id *Server) error {
	b, err := json.MarshalIndent(id, "", "\t")
	if err != nil {
		return fmt.Errorf("encode server identity: %w", err)
	}
	b = append(b, '\n')
	if is, err := os.ReadFile(d.identityFile()); err == nil && bytes.Equal(is, b) {
		return nil // Skip the write, so that a server can start with a full disk.
	}
	if err := renameio.WriteFile(d.identityFile(), b, 0o644); err != nil {
		return fmt.Errorf("write server identity: %w", err)
	}
	return d.Sync()
}

// Finish completes the setup that Begin started. Call it after the identity has been saved.
func (d Dir) Finish() error {
	if err := os.Remove(d.unfinished()); err != nil {
		return fmt.Errorf("finish data directory setup: %w", err)
	}
	return d.Sync()
}

// Sync makes the directory's entries durable.
func (d Dir) Sync() error {
	f, err := os.Open(string(d))
	if err != nil {
		return fmt.Errorf("open data directory: %w", err)
	}
	defer func() { _ = f.Close() }()
	if err := unix.Fsync(int(f.Fd())); err != nil {
		return fmt.Errorf("sync data directory: %w", err)
	}
	return nil
}

const TimeFormat = "20060102T150405Z"

// Backups returns the directory of the periodic catalog backups.
func (d Dir) Backups() string { return d.Path("catalog-copies") }

// NewServer returns the identity of server s in cluster c, without any endpoints.
func NewServer(c *argonv1.Cluster, s *argonv1.Server) *Server {
	return &Server{
		Schema:    identitySchema,
		ClusterID: c.GetId(), ClusterName: c.GetName(),
		ServerID: s.GetMeta().GetId(), ServerName: s.GetMeta().GetName(),
		Address: s.GetAddress(), DataAddress: s.GetDataAddress(),
		Ports: EndpointOf(s).Ports,
	}
}

// AppData returns the data directory of the app etcd, the second etcd cluster that stores the apps'
// data. The id parameter is that etcd cluster's ID in the cluster record.
func (d Dir) AppData(id string) string { return filepath.Join(d.Path("keys"), id) }

// ErrUnconfigured is returned before the server has created or joined a cluster.
var ErrUnconfigured = errors.New("this server is not part of a cluster")

// ErrRemoved is returned when the server is no longer a member of its cluster.
var ErrRemoved = errors.New("this server was removed from its cluster")

// ErrLayout is returned when the data directory requires another version of argon.
var ErrLayout = errors.New("is incompatible with this version of argon")

// RecoveryDir returns the working directory of a recovery or rejoin.
func (d Dir) RecoveryDir() string { return d.Path("recovering") }

// Certify generates a key for a server, has the CA sign a certificate for it, and saves both in d.
func Certify(d Dir, ca *pki.CA, s *argonv1.Server, now time.Time) (*pki.Credentials, error) {
	key, request, err := pki.NewRequest()
	if err != nil {
		return nil, err
	}
	cert, err := ca.IssueServer(request, s, "", now)
	if err != nil {
		return nil, err
	}
	pki.RecordCertificate(s, cert, pki.CAIDs([]*x509.Certificate{ca.Cert}))
	keyPEM, err := pki.EncodeKey(key)
	if err != nil {
		return nil, err
	}
	return d.SaveCredentials(pki.EncodeCertificate(ca.Cert), pki.EncodeCertificate(cert), keyPEM)
}

const successionFile = "succession.pem"

// SaveSuccessions saves the cluster's succession certificates, each of which proves that a new CA
// has replaced an earlier one. Peers use them to tell which incarnation of the cluster this server
// belongs to.
func (d Dir) SaveSuccessions(c *argonv1.Cluster) error {
	if len(c.GetSuccessionCertificatesPem()) == 0 {
		return nil
	}
	return d.Write(successionFile, []byte(strings.Join(c.GetSuccessionCertificatesPem(), "")), 0o644)
}

// SupersededFile returns the path of a marker file. The file records that the cluster was rebuilt
// by a disaster recovery that did not include this server.
func (d Dir) SupersededFile() string { return d.Path("superseded") }

// CheckSuperseded returns pki.ErrSuperseded if a marker file in the directory says that the cluster
// was recovered without this server.
func (d Dir) CheckSuperseded(id *Server) error {
	if !Exists(d.SupersededFile()) {
		return nil
	}
	return fmt.Errorf("%w: server %s of cluster %s: add it again with `argon cluster rejoin`",
		pki.ErrSuperseded, id.ServerName, id.ClusterName)
}

// AddSuccessions appends the saved succession certificates to the certificate chain in c. These
// certificates prove that the cluster's current CA has replaced its earlier CAs.
func (d Dir) AddSuccessions(c *pki.Credentials) error {
	rest, err := os.ReadFile(d.Path(successionFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the history of CA replacements: %w", err)
	}
	now := c.Bundle()
	next, err := pki.NewBundle(now.Certificate, now.Trusted, pki.PEMBlocks(rest), now.Certificate.Leaf.NotBefore)
	if err != nil {
		return err
	}
	c.Current.Store(next)
	return nil
}

// CAIDs returns the IDs of the CA certificates in the directory.
func (d Dir) CAIDs() ([]string, error) {
	text, err := os.ReadFile(d.CAFile())
	if err != nil {
		return nil, fmt.Errorf("read CA certificates: %w", err)
	}
	all, err := pki.ParseCertificates(text)
	return pki.CAIDs(all), err
}
