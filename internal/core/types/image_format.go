package types

// ImageFormat is the newest format of template images. In format 2, an image's digest is that of its chunk list. Releases before 0.5 cannot
// fetch such an image.
const ImageFormat = 2
