// Package identity manages the files that identify a server and the addresses at which it reaches
// its peers. It does not talk to etcd.
//
// A server's directory contains:
//
//	server.json   the server's identity; exists once it is part of a cluster
//	ca.pem        the cluster's CA certificates
//	server.pem    the server's certificate
//	server.key    its private key, which never leaves the server
//	etcd/         the data of the catalog etcd, on voters and learners
//	keys/         the data of the app etcd
//	unfinished    exists during init or join; the next attempt removes what
//	              an interrupted one left behind
package identity
