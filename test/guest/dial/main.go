// Dial opens a TCP connection from a chosen source port, which busybox cannot do, and prints
// "connected" or the error.
//
//	dial SOURCE_PORT HOST:PORT
package main

import (
	"fmt"
	"net"
	"os"
	"time"
)

func main() {
	if err := dial(os.Args[1], os.Args[2]); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("connected")
}

func dial(sourcePort, address string) error {
	source, err := net.ResolveTCPAddr("tcp", ":"+sourcePort)
	if err != nil {
		return err
	}
	conn, err := (&net.Dialer{LocalAddr: source, Timeout: 5 * time.Second}).Dial("tcp", address)
	if err != nil {
		return err
	}
	return conn.Close()
}
