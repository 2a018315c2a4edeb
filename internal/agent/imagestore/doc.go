// Package imagestore manages the images on this server for the agent. It fetches images from other
// servers, unpacks container images within the size limit, and builds boot disks from them.
//
// Image formats and the files of the store belong to the packages under internal/image.
package imagestore
