package io.inkfast;

import static java.nio.file.StandardOpenOption.WRITE;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;

/** The native files in the jars. */
final class Packed {
    private Packed() {}

    /** Copies this platform's file with a name to a private temporary file, which the caller must delete. */
    static Path unpack(String name) throws IOException {
        String platform = System.getProperty("os.name") + "-" + System.getProperty("os.arch");
        String resource = "native/" + platform + "/" + name;
        try (InputStream packed = Packed.class.getClassLoader().getResourceAsStream(resource)) {
            if (packed == null) {
                throw new FileNotFoundException("no jar has " + name + " for " + platform);
            }
            Path file = Files.createTempFile("inkfast", "-" + name);
            // Files.copy would replace the private file with a new one.
            try (OutputStream copy = Files.newOutputStream(file, WRITE)) {
                packed.transferTo(copy);
            }
            return file;
        }
    }
}
