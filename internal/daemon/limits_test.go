package daemon

import (
	"bufio"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

func TestRevokedCertificateCannotLockOutItsUser(t *testing.T) {
	_, s := startCluster(t, 0)
	issue := func(name string) (dial func() *tls.Conn) {
		key, request, err := pki.NewRequest()
		must(t, err)
		res := callUntil(t, s.Cluster.IssueClientCertificate,
			&argonv1.IssueClientCertificateRequest{Name: name, CertificateRequest: request}, anyResponse)
		block, _ := pem.Decode([]byte(res.GetCertificatePem()))
		config := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{{Certificate: [][]byte{block.Bytes}, PrivateKey: key}}}
		return func() *tls.Conn {
			conn, err := tls.Dial("tcp", res.GetServers()[0], config)
			must(t, err)
			t.Cleanup(func() { _ = conn.Close() })
			return conn
		}
	}
	call := func(conn *tls.Conn) (status int) {
		_, err := io.WriteString(conn, "POST /argon.v1.ClusterService/Status HTTP/1.1\r\nHost: x\r\n"+
			"Content-Type: application/json\r\nContent-Length: 2\r\n\r\n{}")
		must(t, err)
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		must(t, err)
		defer res.Body.Close()
		return res.StatusCode
	}

	thief, owner := issue("stolen"), issue("laptop")
	var held []*tls.Conn
	for range maxAPIConnections {
		conn := thief()
		call(conn)
		held = append(held, conn)
	}
	callUntil(t, s.Cluster.RevokeClient, &argonv1.RevokeClientRequest{Client: "stolen"}, anyResponse)
	for _, conn := range held {
		call(conn) // Otherwise the connection would time out.
	}
	if status := call(owner()); status != http.StatusOK {
		t.Errorf("the user's other certificate got the status %d", status)
	}
}

func TestAnonymousClientsCannotUseUpTheLimitsOfAConfinedServer(t *testing.T) {
	c, _ := startCluster(t, 0)
	confined := c.join(argonv1.Role_ROLE_COMPUTE)
	list := &argonv1.ListResourcesRequest{Kind: "machine"}
	callUntil(t, confined.Resources.ListResources, list, anyResponse)
	port := callUntil(t, confined.Cluster.Status, &argonv1.StatusRequest{}, anyResponse).GetServer().GetApiPort()

	// hold sends a part of a body, and reports whether the voter still waits for the rest a moment later.
	hold := func(size int) bool {
		conn, err := tls.Dial("tcp", fmt.Sprint(confined.address, ":", port), &tls.Config{InsecureSkipVerify: true})
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		fmt.Fprint(conn, "POST /argon.v1.ClusterService/Admit HTTP/1.1\r\nHost: x\r\nConnection: close\r\n",
			"Content-Type: application/proto\r\nContent-Length: 65000\r\n\r\n", strings.Repeat("a", size))
		must(t, conn.SetReadDeadline(time.Now().Add(50*time.Millisecond)))
		n, _ := conn.Read(make([]byte, 1))
		return n == 0
	}
	for size, tries := 64000, 0; size > 0 && tries < 100; tries++ {
		if !hold(size) {
			size /= 2
		}
	}
	if _, err := confined.Resources.ListResources(t.Context(), list); err != nil {
		t.Errorf("an admin's call failed: %v", err)
	}
}
