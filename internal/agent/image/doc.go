// Package image reconciles this server's copies of images with the catalog. It fetches the images that
// replicas and containers need, records their progress, and deletes unused copies.
//
// Image files and import formats belong to internal/image, and are reached through Storage.
package image
