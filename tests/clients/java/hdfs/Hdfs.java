import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.MiniDFSCluster;
import org.apache.hadoop.util.VersionInfo;

/**
 * Runs a new HDFS with one NameNode and one DataNode on loopback: Hdfs DIRECTORY PORT.
 *
 * <p>Prints "ready URI VERSION" when it accepts writes, and runs until it is killed.
 */
public final class Hdfs {
    public static void main(String[] arguments) throws Exception {
        Configuration settings = new Configuration();
        settings.set(MiniDFSCluster.HDFS_MINIDFS_BASEDIR, arguments[0]);
        MiniDFSCluster cluster = new MiniDFSCluster.Builder(settings)
                .nameNodePort(Integer.parseInt(arguments[1]))
                .build();
        cluster.waitActive();
        System.out.println("ready " + cluster.getURI() + " " + VersionInfo.getVersion());
        Thread.currentThread().join();
    }

    private Hdfs() {}
}
