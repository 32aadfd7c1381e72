<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <groupId>io.inkfast</groupId>
  <artifactId>inkfast</artifactId>
  <version>0.1.3</version>
  <name>Inkfast</name>
  <description>The Java client of Inkfast, a replicated log store.</description>

  <properties>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <maven.compiler.release>17</maven.compiler.release>
    <jna.version>5.18.1</jna.version>
    <cargo.target>${project.basedir}/../../target</cargo.target>
    <cargo.skip>false</cargo.skip>
    <native.library>${cargo.target}/release/libinkfast_c.so</native.library>
  </properties>

  <dependencies>
    <dependency>
      <groupId>net.java.dev.jna</groupId>
      <artifactId>jna</artifactId>
      <version>${jna.version}</version>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <version>5.14.2</version>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-antrun-plugin</artifactId>
        <version>3.1.0</version>
        <executions>
          <execution>
            <id>build-native-library</id>
            <phase>generate-resources</phase>
            <goals><goal>run</goal></goals>
            <configuration>
              <skip>${cargo.skip}</skip>
              <target>
                <exec executable="cargo" dir="${project.basedir}" failonerror="true">
                  <arg line="build --release --locked -p inkfast-c"/>
                </exec>
              </target>
            </configuration>
          </execution>
          <execution>
            <id>pack-native-library</id>
            <phase>process-resources</phase>
            <goals><goal>run</goal></goals>
            <configuration>
              <target>
                <copy file="${native.library}" overwrite="true"
                      tofile="${project.build.outputDirectory}/native/${os.name}-${os.arch}/libinkfast_c.so"/>
                <copy file="../../LICENSE" todir="${project.build.outputDirectory}/META-INF"/>
                <!-- For programs that are run without Maven. -->
                <echo file="${project.build.directory}/jna.classpath" message="${net.java.dev.jna:jna:jar}"/>
              </target>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.14.1</version>
        <configuration>
          <showWarnings>true</showWarnings>
          <compilerArgs>
            <arg>-Xlint:all</arg>
            <arg>-Werror</arg>
          </compilerArgs>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-surefire-plugin</artifactId>
        <version>3.5.4</version>
        <configuration>
          <argLine>--enable-native-access=ALL-UNNAMED</argLine>
          <systemPropertyVariables>
            <project.version>${project.version}</project.version>
          </systemPropertyVariables>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <version>3.4.2</version>
        <configuration>
          <archive>
            <manifestEntries>
              <Automatic-Module-Name>io.inkfast</Automatic-Module-Name>
            </manifestEntries>
          </archive>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-clean-plugin</artifactId>
        <version>3.4.1</version>
      </plugin>
      <plugin>
        <artifactId>maven-resources-plugin</artifactId>
        <version>3.3.1</version>
      </plugin>
      <plugin>
        <artifactId>maven-install-plugin</artifactId>
        <version>3.1.4</version>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <profile>
      <id>cargo-target-dir</id>
      <activation>
        <property><name>env.CARGO_TARGET_DIR</name></property>
      </activation>
      <properties>
        <cargo.target>${env.CARGO_TARGET_DIR}</cargo.target>
      </properties>
    </profile>
    <profile>
      <id>prebuilt-library</id>
      <activation>
        <property><name>env.INKFAST_LIBRARY</name></property>
      </activation>
      <properties>
        <cargo.skip>true</cargo.skip>
        <native.library>${env.INKFAST_LIBRARY}</native.library>
      </properties>
    </profile>
  </profiles>
</project>
