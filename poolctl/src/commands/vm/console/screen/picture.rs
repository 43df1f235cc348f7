//! A screenshot and its PNG encoding.

use flate2::{Compression, Crc, write::ZlibEncoder};
use std::io::{self, Write};

/// Maximum width and height, beyond the largest screen of QEMU's VNC server.
const SIDE_MAX: u16 = 8192;

/// An image with 8-bit red, green and blue values, row by row.
pub struct Picture {
    pub width: u16,
    pub height: u16,
    pixels: Vec<[u8; 3]>,
}

impl Picture {
    /// Creates a black image. Fails if the size is implausible.
    pub fn new(width: u16, height: u16) -> io::Result<Self> {
        if ![width, height].iter().all(|side| (1..=SIDE_MAX).contains(side)) {
            return Err(io::Error::other(format!("the screen reports a size of {width} x {height}")));
        }
        Ok(Self { width, height, pixels: vec![[0; 3]; usize::from(width) * usize::from(height)] })
    }

    /// Returns the number of pixels.
    pub fn area(&self) -> usize {
        self.pixels.len()
    }

    /// Draws a row of RGBX pixels and returns how many lie inside the image. QEMU pads rows to multiples of 16 pixels.
    pub fn draw(&mut self, x: usize, y: usize, row: &[[u8; 4]]) -> usize {
        let line = self.pixels.chunks_mut(self.width.into()).nth(y);
        let inside = line.and_then(|line| line.get_mut(x..)).unwrap_or_default();
        for (pixel, [red, green, blue, _]) in inside.iter_mut().zip(row) {
            *pixel = [*red, *green, *blue];
        }
        inside.len().min(row.len())
    }

    pub fn write_png(&self, out: &mut impl Write) -> io::Result<()> {
        let mut header = [self.width, self.height].map(|side| u32::from(side).to_be_bytes()).concat();
        // Bit depth 8, true colour, deflate, standard filters, not interlaced.
        header.extend([8, 2, 0, 0, 0]);
        let mut rows = ZlibEncoder::new(Vec::new(), Compression::default());
        for row in self.pixels.chunks(self.width.into()) {
            // Each row starts with its filter type, here none.
            rows.write_all(&[0])?;
            rows.write_all(row.as_flattened())?;
        }
        out.write_all(b"\x89PNG\r\n\x1a\n")?;
        for (kind, data) in [(b"IHDR", header), (b"IDAT", rows.finish()?), (b"IEND", Vec::new())] {
            let length = u32::try_from(data.len()).map_err(io::Error::other)?;
            let mut crc = Crc::new();
            crc.update(kind);
            crc.update(&data);
            out.write_all(&[&length.to_be_bytes()[..], kind, &data, &crc.sum().to_be_bytes()].concat())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_positions_from_the_server_are_bounded() {
        assert!(Picture::new(0, 1).is_err() && Picture::new(u16::MAX, u16::MAX).is_err());
        let mut picture = Picture::new(2, 1).unwrap();
        let row = [[1, 2, 3, 0]; 16];
        assert_eq!([(1, 0), (9, 0), (0, 1)].map(|(x, y)| picture.draw(x, y, &row)), [1, 0, 0]);
        assert_eq!(picture.pixels, [[0; 3], [1, 2, 3]]);
    }
}
