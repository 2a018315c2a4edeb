// Package guestinit is the init process of a machine that runs an app image.
//
// It runs inside the machine, between the kernel and the app. It loads drivers, sets up disks and
// networking, starts the app, forwards the power button to it, and powers off when the app exits.
// The machine's disk is built by image/bootdisk.
package guestinit
