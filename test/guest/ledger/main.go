// Command ledger appends numbered records to a file on a share that other clients append to as
// well. It runs until it is killed or until an operation fails.
//
//	ledger DIR [NAME]
//
// NAME defaults to the host name.
//
// Each record is written under an fcntl lock and synced before it is reported on standard output as
// "NAME acked NUMBER after MILLISECONDS ms". The number is the count of earlier records, so a lost
// record or a lock that was held twice makes two reports have the same number.
package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

const (
	recordSize = 32
	pause      = 300 * time.Millisecond
)

func main() {
	flag.Parse()
	if flag.NArg() < 1 || flag.NArg() > 2 {
		fmt.Println("usage: ledger DIR [NAME]")
		os.Exit(2)
	}
	host, err := os.Hostname()
	if err == nil {
		err = run(flag.Arg(0), cmp.Or(flag.Arg(1), host))
	}
	fmt.Println("ledger failed:", err)
	os.Exit(1)
}

func run(dir, name string) error {
	// The file stays open, so that its handle must survive every failover.
	f, err := os.OpenFile(filepath.Join(dir, "ledger"), os.O_RDWR|os.O_CREATE, 0o666)
	if err != nil {
		return err
	}
	for ; ; time.Sleep(pause) {
		began := time.Now()
		number, err := appendRecord(f, name)
		if err != nil {
			return err
		}
		if err := replace(filepath.Join(dir, name)); err != nil {
			return err
		}
		fmt.Printf("%s acked %d after %d ms\n", name, number, time.Since(began).Milliseconds())
	}
}

func appendRecord(f *os.File, name string) (number int64, err error) {
	if err := setLock(f, syscall.F_WRLCK); err != nil {
		return 0, err
	}
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	number = info.Size() / recordSize
	if _, err := f.WriteAt(fmt.Appendf(nil, "%10d %20s\n", number, name), number*recordSize); err != nil {
		return 0, err
	}
	time.Sleep(pause / 6) // makes it likely that a fault finds the lock held
	if err := f.Sync(); err != nil {
		return 0, err
	}
	return number, setLock(f, syscall.F_UNLCK)
}

// setLock polls for the lock, because a blocked NFS client may sleep for up to 30 seconds.
func setLock(f *os.File, kind int16) error {
	for ; ; time.Sleep(pause / 6) {
		err := syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: kind})
		if !errors.Is(err, syscall.EAGAIN) && !errors.Is(err, syscall.EINTR) {
			return os.NewSyscallError("fcntl", err)
		}
	}
}

// replace replaces a file by renaming a new one over it.
func replace(path string) error {
	if err := os.WriteFile(path+".new", []byte("new"), 0o666); err != nil {
		return err
	}
	// A rename whose reply was lost in a failover is sent again, and then finds its source gone.
	if err := os.Rename(path+".new", path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
