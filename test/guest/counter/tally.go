package main

import (
	"bufio"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"os"
	"syscall"
)

// tallyOffset is behind the counter's slots.
const tallyOffset = 4 * slotStride

// tally answers each line of input with "COUNT RANDOM PREVIOUS". It keeps the count in memory and on the disk, and fails if the two
// differ. PREVIOUS is the random number of the last answer, so a client notices if that answer was computed a second time.
func tally(device string) error {
	disk, err := os.OpenFile(device, os.O_RDWR|syscall.O_DIRECT|syscall.O_DSYNC, 0)
	if err != nil {
		return err
	}
	page, err := syscall.Mmap(-1, 0, slotStride, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON)
	if err != nil {
		return err
	}
	previous := "none"
	for count, lines := uint64(0), bufio.NewScanner(os.Stdin); lines.Scan(); count++ {
		if _, err := disk.ReadAt(page, tallyOffset); err != nil {
			return err
		}
		if found := binary.BigEndian.Uint64(page); count > 0 && found != count {
			fmt.Printf("the disk has %d, but the memory has %d\n", found, count)
			return nil
		}
		binary.BigEndian.PutUint64(page, count+1)
		if _, err := disk.WriteAt(page, tallyOffset); err != nil {
			return err
		}
		random := rand.Text()
		fmt.Println(count+1, random, previous)
		previous = random
	}
	return nil
}
